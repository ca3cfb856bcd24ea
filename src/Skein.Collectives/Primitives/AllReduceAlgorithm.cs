namespace Skein.Collectives;

/// <summary>The all-reduce algorithms. See docs/reference/collectives.md for the steps and bytes of each.</summary>
public enum AllReduceAlgorithm : byte
{
    /// <summary>Chosen by size, world size and topology from a table that is the same on all ranks.</summary>
    Auto,

    /// <summary>Ring reduce-scatter and all-gather, pipelined in chunks (Patarasuk and Yuan 2009).</summary>
    Ring,

    /// <summary>Recursive halving and doubling (Thakur, Rabenseifner and Gropp 2005).</summary>
    HalvingDoubling,

    /// <summary>Binomial-tree reduce, then broadcast.</summary>
    Tree,

    /// <summary>Reduce inside each host, all-reduce between the hosts' leaders, broadcast inside each host.</summary>
    Hierarchical,

    /// <summary>Every rank reduces its slice straight from its peers' shared memory. Shared memory only.</summary>
    Direct,

    /// <summary>
    /// Reduce-scatter and all-gather in a logarithmic number of steps for any world size, within each host and between the hosts
    /// (Bruck et al. 1997). It sends as few bytes as a ring, and sums pairwise.
    /// </summary>
    Bruck,
}
