using Skein.Collectives;

namespace Skein.Training;

/// <summary>The actions that one rank can ask all ranks to take between two steps. Strategies send these values over the network.</summary>
[Flags]
internal enum ControlRequests
{
    None = 0,

    /// <summary>Cancel the fit.</summary>
    Cancel = 1,

    /// <summary>Write a checkpoint.</summary>
    Save = 2,

    /// <summary>Re-form the process group with the ranks that are waiting to join.</summary>
    Resize = 4,

    /// <summary>End the fit normally, as a callback has asked.</summary>
    Finish = 8,

    /// <summary>End the fit with an error, because a rank has met a damaged sample.</summary>
    Fail = 16,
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
    string? FindDifference(string[] facts);

    /// <summary>Tells the others why this rank may leave them, after an error of its own; null takes it back.</summary>
    void ExplainLeaving(Exception? error);

    /// <summary>The first rank's value, on all ranks. Collective.</summary>
    long BroadcastFromFirst(long local);

    /// <summary>The requests of all ranks together, after a step in which one had any. Collective.</summary>
    ControlRequests AllReduceRequests(ControlRequests local);

    /// <summary>Tells the ranks that may be waiting for this one that it is still at work. Does not block.</summary>
    void ReportProgress() { }

    /// <summary>Fails this rank's waits outside process groups, so that it can save alone. Thread-safe.</summary>
    void Abandon(string reason) { }
}

/// <summary>The others in process groups.</summary>
/// <param name="groups">See <see cref="IOtherRanks.Groups"/>.</param>
/// <param name="outside">The members of the job that are in none of them, such as servers; null if there are none.</param>
internal sealed class RanksOfGroups(IReadOnlyList<ProcessGroup> groups, IOtherRanks? outside = null) : IOtherRanks
{
    public IReadOnlyList<ProcessGroup> Groups => groups;

    public string? FindDifference(string[] facts)
    {
        // All groups first: ranks of the others wait for this one in theirs.
        string?[] differences =
            [.. groups.Where(static group => group.WorldSize > 1).Select(group => Replicas.Difference(group, facts))];
        return differences.OfType<string>().FirstOrDefault();
    }

    public void ExplainLeaving(Exception? error)
    {
        if (groups is [var first, ..]) first.ExplainLeaving(error);
        outside?.ExplainLeaving(error);
    }

    public void Abandon(string reason) => outside?.Abandon(reason);

    public long BroadcastFromFirst(long local) =>
        Agreement.Gather(groups, groups.All(static group => group.Rank == 0) ? local : long.MinValue).All.Max();

    public ControlRequests AllReduceRequests(ControlRequests local) =>
        Agreement.Gather(groups, (long)local).All.Aggregate(local, static (all, requests) => all | (ControlRequests)requests);
}
