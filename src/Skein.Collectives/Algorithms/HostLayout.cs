namespace Skein.Collectives.Algorithms;

/// <summary>The ranks of a group by host, as one rank sees them. If all share a host, each counts as a host of its own.</summary>
internal sealed class HostLayout
{
    /// <param name="hosts">The ranks of each host, in rank order.</param>
    /// <param name="rank">This rank.</param>
    public HostLayout(int[][] hosts, int rank)
    {
        if (hosts is [var only]) hosts = Array.ConvertAll(only, static member => new[] { member });
        Local = Array.Find(hosts, host => host.Contains(rank))!;
        LocalRank = Array.IndexOf(Local, rank);
        Sizes = Array.ConvertAll(hosts, static host => host.Length);
        SmallestSize = Sizes.Min();
        IsFlat = Sizes.Max() == 1;
        Counterparts = LocalRank < SmallestSize ? Array.ConvertAll(hosts, host => host[LocalRank]) : [];
    }

    /// <summary>The ranks on this host.</summary>
    public int[] Local { get; }

    public int LocalRank { get; }

    /// <summary>The number of ranks on each host.</summary>
    public int[] Sizes { get; }

    public int SmallestSize { get; }

    /// <summary>Whether no two ranks share a host's link to the others.</summary>
    public bool IsFlat { get; }

    /// <summary>The rank of each host that has this <see cref="LocalRank"/>; empty if some host has none.</summary>
    public int[] Counterparts { get; }
}
