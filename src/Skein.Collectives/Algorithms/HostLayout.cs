namespace Skein.Collectives.Algorithms;

/// <summary>
/// How the ranks of a process group are spread over hosts, for algorithms that reduce within each host before they cross the network. If
/// all ranks share one host, each rank counts as a separate host.
/// </summary>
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
        Ring = new HostRing(this);
    }

    /// <summary>The ranks on this host.</summary>
    public int[] Local { get; }

    /// <summary>This rank's index in <see cref="Local"/>.</summary>
    public int LocalRank { get; }

    /// <summary>The number of ranks on each host.</summary>
    public int[] Sizes { get; }

    /// <summary>The number of ranks on the host that has the fewest.</summary>
    public int SmallestSize { get; }

    /// <summary>Whether every host has exactly one rank.</summary>
    public bool IsFlat { get; }

    /// <summary>For each host, the rank that has the same <see cref="LocalRank"/> as this one; empty if a host has too few ranks.</summary>
    public int[] Counterparts { get; }

    /// <summary>The ring of the <see cref="Counterparts"/>, for large parts.</summary>
    public HostRing Ring { get; }
}
