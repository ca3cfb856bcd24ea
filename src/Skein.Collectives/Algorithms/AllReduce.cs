using Skein.Collectives.Transports;

namespace Skein.Collectives.Algorithms;

/// <summary>Runs the all-reduce that a call names, over streams.</summary>
internal static unsafe class AllReduce
{
    /// <param name="links">The streams of this call.</param>
    /// <param name="call">The buffer to reduce in place is its output.</param>
    /// <param name="ranks">The ranks: 0, 1, 2, …</param>
    /// <param name="hosts">The ranks of each host, in rank order.</param>
    /// <param name="layout">This rank's view of them.</param>
    public static void Run(Links links, CollectiveCall call, int[] ranks, int[][] hosts, HostLayout layout)
    {
        switch (call.Algorithm)
        {
            case AllReduceAlgorithm.HalvingDoubling:
                HalvingDoublingAllReduce.Run(links, call, ranks);
                break;
            case AllReduceAlgorithm.Bruck:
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
