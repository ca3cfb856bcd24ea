namespace Skein.Collectives.Membership;

/// <summary>
/// A snapshot of which processes wait to form an elastic job's next generation (a period with one fixed set of ranks), and which are still
/// missing. <see cref="ElasticRendezvous"/> reads one snapshot after another, until <see cref="ChooseRanks"/> returns the ranks.
/// </summary>
/// <remarks>
/// A "survivor" was a rank of the previous generation, and a "newcomer" was not. The generation expects all previous ranks; the first
/// generation expects all processes that were launched together. The heartbeat of an expected process that has not entered decides:
/// - Ended (its launcher has reported its exit): it is ignored.
/// - Silent (no heartbeat for the full timeout): it is "lost", and the generation forms without it.
/// - Overdue (one heartbeat is late): it is lost if no other process is absent, and otherwise awaited.
/// - Alive: it is "awaited", so the generation does not form until it enters or the wait times out.
/// </remarks>
internal sealed class Attendance
{
    // A process is identified by its number from the launcher, and by how often that number has been restarted.
    private readonly Dictionary<(int Process, int Restarts), int> previousRankOf;

    private readonly List<int> awaited = [];
    private readonly List<int> lost = [];
    private readonly bool hasOnlyNewcomers;

    /// <param name="previousRanks">The ranks of the previous generation; empty for the first generation.</param>
    /// <param name="present">The live processes that have entered the generation, in order of their numbers.</param>
    /// <param name="absent">The expected processes that are not present, each with the state of its heartbeat.</param>
    public Attendance(Entrant[] previousRanks, Entrant[] present, (int Process, Liveness State)[] absent)
    {
        Present = present;
        previousRankOf = previousRanks.Index().ToDictionary(static rank => rank.Item.Id, static rank => rank.Index);
        hasOnlyNewcomers = previousRanks.Length > 0 && !present.Any(IsSurvivor);
        foreach ((int process, Liveness state) in absent)
        {
            if (state == Liveness.Ended) continue;
            // Dropping one process that is merely late costs only another rendezvous. Dropping several may lose the last copy of some
            // state, so then each must be silent for the full timeout.
            bool isLost = state == Liveness.Silent || (state == Liveness.Overdue && absent.Length == 1);
            // A process of the first generation sends no heartbeat before it arrives, so it is always awaited.
            if (isLost && previousRanks.Length > 0) lost.Add(process);
            else awaited.Add(process);
        }
    }

    /// <summary>The live processes that have entered the generation.</summary>
    public Entrant[] Present { get; }

    /// <summary>Whether a present process has <see cref="ProcessGroupOptions.AcceptFewerRanks"/> set.</summary>
    public bool AcceptsFewer { get; init; }

    /// <summary>
    /// Whether a present process has timed out. It must not become a rank: it will soon exit, or enter again with another address to save
    /// its state.
    /// </summary>
    public bool IsAnyGivingUp { get; init; }

    /// <summary>The expected processes that have neither entered nor ended.</summary>
    public int[] Missing => [.. awaited, .. lost];

    /// <summary>Whether the previous generation is still training. Newcomers then wait without a timeout.</summary>
    public bool IsTraining => hasOnlyNewcomers && awaited.Count > 0;

    /// <summary>Returns the generation's ranks, preferring survivors to newcomers; empty if it cannot form yet.</summary>
    /// <param name="size">The job's allowed world sizes.</param>
    /// <param name="isLate">Whether the wait for missing processes has timed out.</param>
    public Entrant[] ChooseRanks(ElasticSize size, bool isLate)
    {
        if (IsAnyGivingUp || (awaited.Count > 0 && !isLate)) return [];
        // Newcomers must not start a second job by themselves: a silent survivor may return with the trained state.
        if (hasOnlyNewcomers && Missing.Length > 0) return [];
        int count = AcceptsFewer ? Math.Min(Present.Length, size.Most) : size.RanksOf(Present.Length);

        // A model is sharded over size.Multiple ranks, and rank r held shard r % Multiple. Order the survivors so that one holder of every
        // shard comes before any second holder. Then no shard loses all its holders when some survivors must be left out.
        IEnumerable<Entrant> survivors = Present.Where(IsSurvivor)
            .GroupBy(survivor => previousRankOf[survivor.Id] % size.Multiple).SelectMany(static holdersOfShard => holdersOfShard.Index())
            .OrderBy(static holder => holder.Index).Select(static holder => holder.Item);
        IEnumerable<Entrant> newcomers = Present.Where(entrant => !IsSurvivor(entrant));
        return [.. survivors.Concat(newcomers).Take(count).OrderBy(static entrant => entrant.Process)];
    }

    private bool IsSurvivor(Entrant entrant) => previousRankOf.ContainsKey(entrant.Id);
}
