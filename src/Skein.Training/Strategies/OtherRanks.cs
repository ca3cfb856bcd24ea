namespace Skein.Training.Strategies;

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

    /// <summary>End the fit with an error, because a rank has read a damaged sample.</summary>
    Fail = 16,
}

/// <summary>The control messages that a rank exchanges with the rest of its job between steps, such as stop requests.</summary>
internal interface IOtherRanks
{
    /// <summary>
    /// The process groups whose ranks train together from the first step on; none if ranks can join and leave at any time.
    /// </summary>
    IReadOnlyList<ProcessGroup> Groups { get; }

    /// <summary>Compares settings that must be equal on all ranks. Every rank calls it.</summary>
    /// <param name="facts">The settings, equally many on every rank, each as a name and a value with a tab between.</param>
    /// <returns>The first setting that differs, with the ranks' values; null if this rank knows of none.</returns>
    string? FindDifference(string[] facts);

    /// <summary>Sends the other ranks the local error because of which this rank may exit; null withdraws it.</summary>
    void ExplainLeaving(Exception? error);

    /// <summary>Returns rank 0's value on all ranks. Collective.</summary>
    long BroadcastFromFirst(long local);

    /// <summary>Returns the union of all ranks' requests, after a step in which some rank had one. Collective.</summary>
    ControlRequests AllReduceRequests(ControlRequests local);

    /// <summary>Sends a heartbeat to the ranks that may be waiting for this one. Does not block.</summary>
    void ReportProgress() { }

    /// <summary>Fails this rank's waits outside process groups, so that it can save alone. Thread-safe.</summary>
    void Abandon(string reason) { }
}

/// <summary>The <see cref="IOtherRanks"/> of a strategy whose ranks form process groups.</summary>
/// <param name="groups">See <see cref="IOtherRanks.Groups"/>.</param>
/// <param name="outside">The members of the job that are in none of them, such as servers; null if there are none.</param>
internal sealed class RanksOfGroups(IReadOnlyList<ProcessGroup> groups, IOtherRanks? outside = null) : IOtherRanks
{
    public IReadOnlyList<ProcessGroup> Groups => groups;

    public string? FindDifference(string[] facts)
    {
        // Every group is compared even after a difference, because the ranks of the later groups are waiting for this one.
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

    public long BroadcastFromFirst(long local)
    {
        // The other ranks contribute the smallest value, so the maximum is that of the first rank.
        bool isFirst = groups.All(static group => group.Rank == 0);
        return ValueCollectives.AllGather(groups, isFirst ? local : long.MinValue).Values.Max();
    }

    public ControlRequests AllReduceRequests(ControlRequests local) =>
        ValueCollectives.AllGather(groups, (long)local).Values
            .Aggregate(local, static (union, requests) => union | (ControlRequests)requests);
}
