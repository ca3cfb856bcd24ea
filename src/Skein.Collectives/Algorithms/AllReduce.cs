namespace Skein.Collectives.Algorithms;

/// <summary>
/// Dispatches an all-reduce to the implementation of its algorithm. Ranks that all share memory can bypass these algorithms, and reduce
/// each other's buffers directly.
/// </summary>
internal static unsafe class AllReduce
{
    /// <param name="links">This rank's connections to its peers.</param>
    /// <param name="call">The collective: its algorithm, and its output buffer, which is reduced in place.</param>
    /// <param name="ranks">All ranks of the group: 0, 1, 2, …</param>
    /// <param name="hosts">The ranks of each host, in rank order.</param>
    /// <param name="layout">The same grouping by host, relative to this rank.</param>
    public static void Run(Links links, CollectiveCall call, int[] ranks, int[][] hosts, HostLayout layout)
    {
        switch (call.Algorithm)
        {
            case AllReduceAlgorithm.HalvingDoubling:
                HalvingDoublingAllReduce.Run(links, call, ranks);
                break;
            case AllReduceAlgorithm.Bruck:
            case var _ when call.UsesHostRing:
                Bruck.AllReduce(links, call, call.Output, layout);
                break;
            case AllReduceAlgorithm.Tree:
                Tree.AllReduce(links, call, ranks);
                break;
            case AllReduceAlgorithm.Hierarchical:
                Hierarchical.AllReduce(links, call, hosts);
                break;
            default:
                RingAllReduce.Run(links, call, ranks);
                break;
        }
    }
}
