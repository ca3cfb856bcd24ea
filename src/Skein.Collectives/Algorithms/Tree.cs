using System.Numerics;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// Reduce and broadcast over a binomial tree, in log2 N steps for N ranks. The root is given as an index into the array of ranks. A rank's
/// position counts from the root, which has position 0. Clearing the lowest set bit of a position gives the position of its parent: 0 has
/// the children 1, 2 and 4, and 4 has the children 5 and 6.
/// </summary>
internal static unsafe class Tree
{
    /// <summary>Reduce to the first rank, then broadcast from it: the fewest messages for short buffers.</summary>
    public static void AllReduce(Links links, CollectiveCall call, int[] ranks)
    {
        Reduce(links, call, ranks, 0);
        Broadcast(links, call, ranks, 0);
    }

    /// <summary>
    /// Receives and adds the partial result of each child, then sends the sum to the parent. This reduces into the root's output; the other
    /// ranks' outputs are left with partial results.
    /// </summary>
    public static void Reduce(Links links, CollectiveCall call, int[] ranks, int root)
    {
        int n = ranks.Length;
        int position = (Array.IndexOf(ranks, links.Rank) + n - root) % n;
        nint bytes = (nint)(call.Count * call.ElementSize);
        for (int mask = 1; mask < n; mask <<= 1)
        {
            if ((position & mask) != 0)
            {
                links.Send(ranks[(position - mask + root) % n], call.Output, bytes);
                return;
            }

            if (position + mask >= n) continue;
            links.ExchangeReduce(
                to: -1, send: null, sendBytes: 0, from: ranks[(position + mask + root) % n], call.Output, bytes, call,
                localRanks: mask, arrivingRanks: Math.Min(mask, n - position - mask));
        }
    }

    /// <summary>
    /// Broadcasts the root's output. Pipelined: a rank forwards each piece to its children as soon as it arrives from the parent.
    /// </summary>
    public static void Broadcast(Links links, CollectiveCall call, int[] ranks, int root)
    {
        int n = ranks.Length;
        int position = (Array.IndexOf(ranks, links.Rank) + n - root) % n;
        nint bytes = (nint)(call.Count * call.ElementSize);
        nint piece = links.PieceBytes;
        // The lowest set bit of the position leads to the parent, and each lower bit to a child. The root has no parent (-1).
        int parentBit = position == 0 ? 1 << (BitOperations.Log2((uint)n) + 1) : position & -position;
        int parent = position == 0 ? -1 : ranks[(position - parentBit + root) % n];
        Span<Links.Stream> children = stackalloc Links.Stream[32];
        int childCount = 0;
        for (int mask = parentBit >> 1; mask > 0; mask >>= 1)
        {
            if (position + mask < n) children[childCount++] = new Links.Stream(ranks[(position + mask + root) % n], call.Output, bytes);
        }

        var arriving = new Links.Stream(parent, call.Output, bytes);
        Span<int> peers = stackalloc int[childCount];
        for (int i = 0; i < childCount; i++) peers[i] = children[i].Peer;
        links.Prepare(peers);
        while (true)
        {
            bool moved = links.Pull(ref arriving);
            bool received = links.Received(arriving);
            // Only complete pieces are forwarded.
            nint available = received ? bytes : arriving.Done / piece * piece;
            bool done = received;
            int blockedChild = -1;
            foreach (ref Links.Stream child in children[..childCount])
            {
                moved |= links.Push(ref child, available);
                if (links.Sent(child)) continue;
                done = false;
                if (child.Done < available) blockedChild = child.Peer;
            }

            if (done) return;
            if (moved) links.Progressed();
            else links.Idle(blockedChild, received ? -1 : parent);
        }
    }
}
