namespace Skein.Collectives.Algorithms;

/// <summary>
/// All-reduce in two levels: a binomial tree inside each host reduces to the host's first rank, these leaders all-reduce around a ring, and
/// a tree inside each host broadcasts. With H hosts, only 2(H - 1)/H of the buffer per host crosses the network, however many ranks a host
/// has.
/// </summary>
internal static class Hierarchical
{
    /// <param name="links">This rank's connections to its peers.</param>
    /// <param name="call">The collective, whose output buffer is reduced in place.</param>
    /// <param name="hosts">The ranks of each host, in rank order.</param>
    public static void AllReduce(Links links, CollectiveCall call, int[][] hosts)
    {
        int[] localRanks = Array.Find(hosts, host => host.Contains(links.Rank))!;
        Tree.Reduce(links, call, localRanks, 0);
        if (hosts.Length > 1 && localRanks[0] == links.Rank)
        {
            int[] leaders = Array.ConvertAll(hosts, static host => host[0]);
            int[] rankCounts = Array.ConvertAll(hosts, static host => host.Length);
            RingAllReduce.Run(links, call, leaders, rankCounts);
        }

        Tree.Broadcast(links, call, localRanks, 0);
    }
}
