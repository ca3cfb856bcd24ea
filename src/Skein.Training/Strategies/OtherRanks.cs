using Skein.Collectives;

namespace Skein.Training;

/// <summary>The things that a rank can ask all ranks to do between two steps.</summary>
[Flags]
internal enum Wishes
{
    None = 0,

    /// <summary>To end the fit.</summary>
    Stop = 1,

    /// <summary>To write a checkpoint.</summary>
    Save = 2,

    /// <summary>To form a new generation with those who have come.</summary>
    Meet = 4,
}

/// <summary>The others of a job, beside the steps that a strategy makes with them: whom this rank asks and tells.</summary>
internal interface IOtherRanks
{
    /// <summary>
    /// The groups whose ranks train together from the first step on, and have to agree on what they do; none where ranks come and go.
    /// </summary>
    IReadOnlyList<ProcessGroup> Groups { get; }

    /// <summary>Compares what ranks that train together have to have in common. Every rank calls it.</summary>
    /// <param name="facts">As many on every rank: what each is about and its value, with a tab between.</param>
    /// <returns>The first that differs, with the ranks' values; null where none does, as far as this rank is to know.</returns>
    string? Difference(string[] facts);

    /// <summary>Tells the others why this rank may leave them, after an error of its own; null takes it back.</summary>
    void ExplainLeaving(Exception? error);

    /// <summary>The first rank's value, on all ranks. Collective.</summary>
    long OfFirst(long own);

    /// <summary>The wishes of all ranks together, after a step in which one had any. Collective.</summary>
    Wishes OfAny(Wishes own);
}

/// <summary>The others in process groups.</summary>
/// <param name="groups">See <see cref="IOtherRanks.Groups"/>.</param>
/// <param name="explain">Tells whoever is in none of them why this rank may leave. Null: nobody is.</param>
internal sealed class RanksOfGroups(IReadOnlyList<ProcessGroup> groups, Action<Exception?>? explain = null) : IOtherRanks
{
    public IReadOnlyList<ProcessGroup> Groups => groups;

    public string? Difference(string[] facts)
    {
        // All groups first: ranks of the others wait for this one in theirs.
        string?[] differences =
            [.. groups.Where(static group => group.WorldSize > 1).Select(group => Replicas.Difference(group, facts))];
        return differences.OfType<string>().FirstOrDefault();
    }

    public void ExplainLeaving(Exception? error)
    {
        if (groups is [var first, ..]) first.ExplainLeaving(error);
        explain?.Invoke(error);
    }

    public long OfFirst(long own) =>
        Agreement.Gather(groups, groups.All(static group => group.Rank == 0) ? own : long.MinValue).All.Max();

    public Wishes OfAny(Wishes own) => Agreement.Gather(groups, (long)own).All.Aggregate(own, static (all, one) => all | (Wishes)one);
}
