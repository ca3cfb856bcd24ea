namespace Skein.Collectives.Algorithms;

/// <summary>
/// All-reduce, reduce-scatter and all-gather in O(log N) steps for N ranks, where a ring needs O(N). Each is built from the two phases of
/// <see cref="BruckExchange"/>. A "part" is the range of the buffer that one rank reduces or contributes. Large parts cross the network
/// in a <see cref="HostRing"/> instead, if the call says so.
/// </summary>
internal static unsafe class Bruck
{
    /// <summary>The mean part size up to which the number of steps matters more than the bytes that leave a host.</summary>
    public const long MaxSmallPartBytes = 64 * 1024;

    /// <summary>
    /// All-reduces in three phases. (1) The ranks of each host reduce-scatter the buffer, so that each holds one slice. (2) Each rank
    /// all-reduces its slice with the ranks that hold the same slice on the other hosts. (3) The ranks of each host all-gather the slices.
    /// A host thus sends less than twice the buffer, over several connections.
    /// </summary>
    public static void AllReduce(Links links, CollectiveCall call, byte* buffer, HostLayout layout)
    {
        // A short buffer is bound by latency, so it stays one slice.
        bool isShort = call.Count * call.ElementSize <= HalvingDoublingAllReduce.MaxRecursiveDoublingBytes;
        int slices = isShort ? 1 : layout.SmallestSize;
        Span<nint> starts = stackalloc nint[layout.Local.Length + 1];
        ComputePartOffsets(call.Count, call.ElementSize, slices, starts);
        var withinHost = new BruckExchange(links, layout.Local, buffer, starts);

        withinHost.ReduceScatter(call);
        // A host with more ranks than the smallest host has ranks without a slice, which skip phase 2.
        if (layout.LocalRank < slices)
        {
            if (isShort) HalvingDoublingAllReduce.RunRecursiveDoubling(links, call, buffer, layout.Counterparts, layout.Sizes);
            else AllReduceSlice(links, call, buffer + starts[layout.LocalRank], layout);
        }

        withinHost.AllGather();
    }

    /// <summary>Reduces a copy of the input over all ranks, and writes this rank's part of the result to the output.</summary>
    public static void ReduceScatter(Links links, CollectiveCall call, HostLayout layout)
    {
        Span<nint> starts = stackalloc nint[links.WorldSize + 1];
        ComputePartOffsets(call.Count, call.ElementSize, links.WorldSize, starts);
        byte* copy = links.Workspace(starts[^1]);
        BasicCollectives.Copy(copy, call.Input, starts[^1]);

        // With several ranks on a host, one exchange among all ranks would send each rank's whole input over the host's link. The
        // all-reduce sends less, because it first reduces within the host.
        if (!layout.IsFlat) AllReduce(links, call, copy, layout);
        else if (call.UsesHostRing) layout.Ring.ReduceScatter(links, call, copy, starts);
        else new BruckExchange(links, layout.Counterparts, copy, starts).ReduceScatter(call);
        BasicCollectives.Copy(call.Output, copy + starts[links.Rank], starts[links.Rank + 1] - starts[links.Rank]);
    }

    /// <summary>Fills the output, which already holds this rank's part, with the parts of the other ranks.</summary>
    public static void AllGather(Links links, CollectiveCall call, int[] ranks, HostLayout layout)
    {
        Span<nint> starts = stackalloc nint[ranks.Length + 1];
        starts[0] = 0;
        foreach (int rank in ranks) starts[rank + 1] = starts[rank] + (nint)(call.SendCounts[rank] * call.ElementSize);
        if (call.UsesHostRing) layout.Ring.AllGather(links, call, call.Output, starts);
        else new BruckExchange(links, ranks, call.Output, starts).AllGather();
    }

    /// <summary>All-reduces this rank's slice across the hosts, as a reduce-scatter and an all-gather.</summary>
    private static void AllReduceSlice(Links links, CollectiveCall call, byte* slice, HostLayout layout)
    {
        long count = EvenParts.Length(call.Count, layout.SmallestSize, layout.LocalRank);
        Span<nint> starts = stackalloc nint[layout.Sizes.Length + 1];
        ComputePartOffsets(count, call.ElementSize, layout.Sizes.Length, starts);
        if (call.UsesHostRing)
        {
            layout.Ring.AllReduce(links, call, slice, starts);
            return;
        }

        var acrossHosts = new BruckExchange(links, layout.Counterparts, slice, starts);
        acrossHosts.ReduceScatter(call, layout.Sizes);
        acrossHosts.AllGather();
    }

    /// <summary>
    /// Splits <paramref name="count"/> elements evenly into <paramref name="parts"/> parts, and writes the byte offset of each part. If
    /// <paramref name="starts"/> has room for more parts, those are empty.
    /// </summary>
    public static void ComputePartOffsets(long count, int elementSize, int parts, Span<nint> starts)
    {
        for (int i = 0; i < starts.Length; i++) starts[i] = (nint)(EvenParts.Start(count, parts, Math.Min(i, parts)) * elementSize);
    }
}
