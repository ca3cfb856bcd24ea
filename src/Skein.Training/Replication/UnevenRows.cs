using Skein.Core.Notices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>Gathers tensors whose first dimension differs between the ranks, without gradients.</summary>
internal static class UnevenRows
{
    /// <summary>Returns every rank's number of rows. Collective.</summary>
    /// <exception cref="InvalidOperationException">The ranks' rows differ in size.</exception>
    public static long[] Count(ProcessGroup group, Tensor rows)
    {
        var all = new long[2 * group.WorldSize];
        group.AllGather([rows.shape[0], CountRowBytes(rows)], all.AsSpan());
        long[] sizes = [.. all.Where(static (_, index) => index % 2 == 1)];
        if (sizes.Distinct().Count() == 1) return [.. all.Where(static (_, index) => index % 2 == 0)];
        throw new InvalidOperationException(
            $"the ranks gather parts of {RankList.FormatSizes(sizes)} bytes, which must be equal: only "
            + $"{nameof(ProcessGroupExtensions.AllGatherRows)} takes unequal batches, and only in the first dimension");
    }

    /// <summary>Concatenates the ranks' rows in rank order. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="rows">This rank's, on any device.</param>
    /// <param name="counts">Every rank's number of rows.</param>
    public static Tensor Gather(ProcessGroup group, Tensor rows, long[] counts)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        long rowBytes = CountRowBytes(rows);
        Tensor mine = HostStaging.ToHost(rows);
        Tensor all = empty([counts.Sum(), .. rows.shape[1..]], rows.dtype);
        long[] lengths = Array.ConvertAll(counts, count => count * rowBytes);
        if (all.numel() > 0) group.AllGatherNative(TensorMemory.Range<byte>(mine), TensorMemory.Range<byte>(all), lengths);
        return HostStaging.ToDevice(all, rows.device).MoveToOuterDisposeScope();
    }

    public static long CountRowBytes(Tensor rows) => rows.shape[1..].Aggregate(rows.ElementSize, static (bytes, length) => bytes * length);
}
