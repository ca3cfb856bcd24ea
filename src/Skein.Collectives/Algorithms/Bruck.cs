using Skein.Collectives.Transports;

namespace Skein.Collectives.Algorithms;

/// <summary>The collectives that consist of <see cref="BruckExchange"/>s, and so take a logarithmic number of steps.</summary>
internal static unsafe class Bruck
{
    /// <summary>Up to this mean part, the number of steps counts more than the bytes that leave a host.</summary>
    public const long MaxSmallPartBytes = 64 * 1024;

    /// <summary>
    /// Each host reduces the buffer into one slice for each of its ranks. These all-reduce their slices with their counterparts on the
    /// other hosts, so a host sends less than twice the buffer, over several connections. Then each host gathers the slices.
    /// </summary>
    public static void AllReduce(Links links, CollectiveCall call, byte* buffer, HostLayout layout)
    {
        bool isShort = call.Count * call.ElementSize <= HalvingDoublingAllReduce.MaxRecursiveDoublingBytes;
        int slices = isShort ? 1 : layout.SmallestSize;
        Span<nint> starts = stackalloc nint[layout.Local.Length + 1];
        ComputePartOffsets(call.Count, call.ElementSize, slices, starts);
        var withinHost = new BruckExchange(links, layout.Local, buffer, starts);

        withinHost.ReduceScatter(call);
        if (layout.LocalRank < slices)
        {
            if (isShort) HalvingDoublingAllReduce.RunRecursiveDoubling(links, call, buffer, layout.Counterparts, layout.Sizes);
            else AllReduceSlice(links, call, buffer + starts[layout.LocalRank], layout);
        }

        withinHost.AllGather();
    }

    /// <summary>Reduces a copy of the input, and keeps this rank's part.</summary>
    public static void ReduceScatter(Links links, CollectiveCall call, HostLayout layout)
    {
        Span<nint> starts = stackalloc nint[links.WorldSize + 1];
        ComputePartOffsets(call.Count, call.ElementSize, links.WorldSize, starts);
        byte* copy = links.Workspace(starts[^1]);
        BasicCollectives.Copy(copy, call.Input, starts[^1]);

        // In one exchange among all ranks, every rank of a host would send its whole input over the host's link.
        if (layout.IsFlat) new BruckExchange(links, layout.Counterparts, copy, starts).ReduceScatter(call);
        else AllReduce(links, call, copy, layout);
        BasicCollectives.Copy(call.Output, copy + starts[links.Rank], starts[links.Rank + 1] - starts[links.Rank]);
    }

    /// <summary>Completes an output that already has this rank's part.</summary>
    public static void AllGather(Links links, CollectiveCall call, int[] ranks)
    {
        Span<nint> starts = stackalloc nint[ranks.Length + 1];
        starts[0] = 0;
        foreach (int rank in ranks) starts[rank + 1] = starts[rank] + (nint)(call.SendCounts[rank] * call.ElementSize);
        new BruckExchange(links, ranks, call.Output, starts).AllGather();
    }

    private static void AllReduceSlice(Links links, CollectiveCall call, byte* slice, HostLayout layout)
    {
        long count = EvenParts.Length(call.Count, layout.SmallestSize, layout.LocalRank);
        Span<nint> starts = stackalloc nint[layout.Sizes.Length + 1];
        ComputePartOffsets(count, call.ElementSize, layout.Sizes.Length, starts);
        var acrossHosts = new BruckExchange(links, layout.Counterparts, slice, starts);
        acrossHosts.ReduceScatter(call, layout.Sizes);
        acrossHosts.AllGather();
    }

    /// <summary>Writes the byte offsets of so many even parts. Any further parts are empty.</summary>
    private static void ComputePartOffsets(long count, int elementSize, int parts, Span<nint> starts)
    {
        for (int i = 0; i < starts.Length; i++) starts[i] = (nint)(EvenParts.Start(count, parts, Math.Min(i, parts)) * elementSize);
    }
}
