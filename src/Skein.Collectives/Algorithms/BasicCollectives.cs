namespace Skein.Collectives.Algorithms;

/// <summary>
/// The collectives other than all-reduce, reduce and broadcast: all-gather, reduce-scatter, all-to-all, gather, scatter and barrier. A
/// "part" is the range of a buffer that belongs to one rank.
/// </summary>
internal static unsafe class BasicCollectives
{
    // Up to these limits, latency dominates, so an all-gather sends to all ranks at once. Beyond them, the number of connections matters
    // more, and so does the number of streams that share a host's network link.
    private const nint MaxDirectPartBytes = 256 * 1024;
    private const int MaxAtOnce = 64;

    /// <summary>
    /// All-gather of parts that may differ in length. A few ranks send small parts to all others at once. Large parts go around a ring if
    /// the hosts are near, or if the ranks are few or share hosts, because only one rank of each host then sends over the network. All
    /// other cases use Bruck's algorithm.
    /// </summary>
    public static void AllGather(Links links, CollectiveCall call, int[] ranks, HostLayout layout)
    {
        int n = links.WorldSize, rank = links.Rank, size = call.ElementSize;
        long[] counts = call.SendCounts;
        byte* localPart = Address(rank);
        if (localPart != call.Input) Copy(localPart, call.Input, Length(rank));
        long longestBytes = counts.Max() * size;
        call.UsesHostRing = layout.Ring.Gathers(longestBytes);
        if (!call.UsesHostRing && n <= MaxAtOnce && longestBytes <= MaxDirectPartBytes)
        {
            ExchangeWithAll(links, call, counts, localPart);
            return;
        }

        if (call.Count * size <= n * Bruck.MaxSmallPartBytes || (layout.IsFlat && n > AlgorithmTable.LargestRing))
        {
            Bruck.AllGather(links, call, ranks, layout);
            return;
        }

        for (int step = 0; step < n - 1; step++)
        {
            int sentPart = (rank - step + n) % n, receivedPart = (rank - step - 1 + n) % n;
            links.Exchange(
                to: (rank + 1) % n, Address(sentPart), Length(sentPart),
                from: (rank + n - 1) % n, Address(receivedPart), Length(receivedPart));
        }

        nint Length(int part) => (nint)(counts[part] * size);

        byte* Address(int part) => call.Output + Offset(call, counts, part);
    }

    /// <summary>Ring reduce-scatter: N - 1 steps; the partial sum of each part travels to the rank that owns it.</summary>
    public static void ReduceScatter(Links links, CollectiveCall call)
    {
        int n = links.WorldSize, rank = links.Rank, size = call.ElementSize;
        nint maxPartBytes = (nint)(EvenParts.Length(call.Count, n, 0) * size);
        // Two buffers take turns: one holds the partial sum being sent, and the other the partial sum being built.
        byte* partial = links.Workspace(2 * maxPartBytes), next = partial + maxPartBytes;
        Copy(partial, Address((rank + n - 1) % n), Length((rank + n - 1) % n));
        for (int step = 0; step < n - 1; step++)
        {
            int sentPart = (rank - step - 1 + n) % n, receivedPart = (rank - step - 2 + (2 * n)) % n;
            bool isLastStep = step == n - 2;
            byte* target = isLastStep ? call.Output : next;
            if (target != Address(receivedPart)) Copy(target, Address(receivedPart), Length(receivedPart));
            // The target holds the values of 1 rank, and the arriving partial sum those of step + 1 ranks.
            links.ExchangeReduce(
                (rank + 1) % n, partial, Length(sentPart), (rank + n - 1) % n, target, Length(receivedPart), call, 1, step + 1);
            byte* sentBuffer = partial;
            partial = next;
            next = sentBuffer;
        }

        nint Length(int part) => (nint)(EvenParts.Length(call.Count, n, part) * size);

        byte* Address(int part) => call.Input + (EvenParts.Start(call.Count, n, part) * size);
    }

    /// <summary>All-to-all: every rank exchanges with all others at once, unless that needs too many sockets.</summary>
    public static void AllToAll(Links links, CollectiveCall call)
    {
        if (RelayedAllToAll.IsUsedBy(links))
        {
            RelayedAllToAll.Run(links, call);
            return;
        }

        int rank = links.Rank;
        Copy(
            call.Output + Offset(call, call.ReceiveCounts, rank), call.Input + Offset(call, call.SendCounts, rank),
            (nint)(call.SendCounts[rank] * call.ElementSize));
        ExchangeWithAll(links, call, call.ReceiveCounts, broadcastPart: null);
    }

    /// <summary>
    /// Exchanges with all other ranks at once. Each gets <paramref name="broadcastPart"/> (all-gather), or if that is null, its own part of
    /// the input (all-to-all).
    /// </summary>
    private static void ExchangeWithAll(Links links, CollectiveCall call, long[] receiveCounts, byte* broadcastPart)
    {
        int n = links.WorldSize, rank = links.Rank, size = call.ElementSize;
        Links.Stream* outgoing = stackalloc Links.Stream[n - 1], arriving = stackalloc Links.Stream[n - 1];
        for (int step = 1; step < n; step++)
        {
            int to = (rank + step) % n, from = (rank + n - step) % n;
            outgoing[step - 1] = broadcastPart is null
                ? new Links.Stream(to, call.Input + Offset(call, call.SendCounts, to), (nint)(call.SendCounts[to] * size))
                : new Links.Stream(to, broadcastPart, (nint)(call.SendCounts[rank] * size));
            byte* target = call.Output + Offset(call, receiveCounts, from);
            nint bytes = (nint)(receiveCounts[from] * size);
            // With limited counts, a receive count is only an upper limit of what that rank sends.
            arriving[step - 1] = call.Layout == CollectiveCall.LimitedCounts
                ? new Links.Stream(from, target, 0) { Limit = bytes }
                : new Links.Stream(from, target, bytes);
        }

        // A layout of 0 means that all parts have the same length.
        bool hasCountPerPeer = broadcastPart is null && call.Layout != 0;
        links.ExchangeAll(
            new Span<Links.Stream>(outgoing, n - 1), new Span<Links.Stream>(arriving, n - 1), hasCountPerPeer ? call.SendCounts : null,
            hasCountPerPeer ? receiveCounts : null);
    }

    /// <summary>Returns the byte offset of a part, given each part's number of elements.</summary>
    private static nint Offset(CollectiveCall call, long[] counts, int part)
    {
        long start = 0;
        for (int r = 0; r < part; r++) start += counts[r];
        return (nint)(start * call.ElementSize);
    }

    /// <summary>Linear gather: the root receives from one rank after the other.</summary>
    public static void Gather(Links links, CollectiveCall call)
    {
        nint bytes = (nint)(call.Count * call.ElementSize);
        if (links.Rank != call.Root)
        {
            links.Send(call.Root, call.Input, bytes);
            return;
        }

        for (int peer = 0; peer < links.WorldSize; peer++)
        {
            byte* target = call.Output + (peer * bytes);
            if (peer != call.Root) links.Receive(peer, target, bytes);
            else if (target != call.Input) Copy(target, call.Input, bytes);
        }
    }

    /// <summary>Linear scatter: the root sends to one rank after the other.</summary>
    public static void Scatter(Links links, CollectiveCall call)
    {
        nint bytes = (nint)(call.Count * call.ElementSize);
        if (links.Rank != call.Root)
        {
            links.Receive(call.Root, call.Output, bytes);
            return;
        }

        Span<int> peers = stackalloc int[links.WorldSize];
        for (int peer = 0; peer < peers.Length; peer++) peers[peer] = peer;
        links.Prepare(peers);
        foreach (int peer in peers)
        {
            byte* source = call.Input + (peer * bytes);
            if (peer != call.Root) links.Send(peer, source, bytes);
            else if (source != call.Output) Copy(call.Output, source, bytes);
        }
    }

    /// <summary>Dissemination barrier (Hensgen, Finkel and Manber 1988): log2 N rounds of empty messages.</summary>
    public static void Barrier(Links links)
    {
        int n = links.WorldSize;
        for (int distance = 1; distance < n; distance <<= 1)
        {
            links.Exchange((links.Rank + distance) % n, null, 0, (links.Rank + n - distance) % n, null, 0);
        }
    }

    public static void Copy(byte* destination, byte* source, nint bytes) =>
        Buffer.MemoryCopy(source, destination, bytes, bytes);
}
