namespace Skein.Collectives.Rendezvous;

/// <summary>The processes that wait in an elastic generation or are missing from it, and the rule that chooses its ranks.</summary>
internal sealed class Attendance
{
    private readonly Dictionary<(int Process, int Restarts), int> previousRankOf;
    private readonly List<int> awaited = [];
    private readonly List<int> silent = [];
    private readonly bool hasOnlyNewcomers;

    /// <param name="previousRanks">The ranks of the generation before; none for the first.</param>
    /// <param name="present">The living processes that have entered, in order of their numbers.</param>
    /// <param name="absent">The other expected processes.</param>
    public Attendance(Entrant[] previousRanks, Entrant[] present, (int Process, Liveness State)[] absent)
    {
        Present = present;
        previousRankOf = previousRanks.Index().ToDictionary(static rank => rank.Item.Id, static rank => rank.Index);
        hasOnlyNewcomers = previousRanks.Length > 0 && !present.Any(IsSurvivor);
        foreach ((int process, Liveness state) in absent)
        {
            if (state == Liveness.Ended) continue;
            // Leaving out one that was only late costs a regroup. Together with another, it may take the last copy of some state along.
            bool isLost = state == Liveness.Silent || (state == Liveness.Overdue && absent.Length == 1);
            // A process of the first generation sends no heartbeat before it arrives.
            if (isLost && previousRanks.Length > 0) silent.Add(process);
            else awaited.Add(process);
        }
    }

    public Entrant[] Present { get; }

    /// <summary>Whether a present process has <see cref="ProcessGroupOptions.AcceptFewerRanks"/> set.</summary>
    public bool AcceptsFewer { get; init; }

    /// <summary>Whether a present process has timed out. It will soon end, or return at another address to save its state.</summary>
    public bool IsAnyGivingUp { get; init; }

    /// <summary>The expected processes that have neither entered nor ended.</summary>
    public int[] Missing => [.. awaited, .. silent];

    /// <summary>Whether the generation before still trains. Newcomers then wait without a limit.</summary>
    public bool IsTraining => hasOnlyNewcomers && awaited.Count > 0;

    /// <summary>Returns the generation's ranks; none if it cannot form yet.</summary>
    /// <param name="size">The job's.</param>
    /// <param name="isLate">Whether the time for missing processes is up.</param>
    public Entrant[] ChooseRanks(ElasticSize size, bool isLate)
    {
        if (IsAnyGivingUp || (awaited.Count > 0 && !isLate)) return [];
        // A silent process may come back with all that has been learned, and must not meet another job then.
        if (hasOnlyNewcomers && Missing.Length > 0) return [];
        int count = AcceptsFewer ? Math.Min(Present.Length, size.Most) : size.RanksOf(Present.Length);

        // Copies of a sharded model have their parts in the same order: no part may be left out with all who have it.
        IEnumerable<Entrant> survivors = Present.Where(IsSurvivor)
            .GroupBy(survivor => previousRankOf[survivor.Id] % size.Multiple).SelectMany(static part => part.Index())
            .OrderBy(static holder => holder.Index).Select(static holder => holder.Item);
        IEnumerable<Entrant> newcomers = Present.Where(entrant => !IsSurvivor(entrant));
        return [.. survivors.Concat(newcomers).Take(count).OrderBy(static entrant => entrant.Process)];
    }

    private bool IsSurvivor(Entrant entrant) => previousRankOf.ContainsKey(entrant.Id);
}
