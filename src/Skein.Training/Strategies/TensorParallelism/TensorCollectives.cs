using System.Diagnostics;
using System.Runtime.CompilerServices;
using Skein.Collectives.Primitives;
using Skein.Training.Backends;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// The collectives of tensor parallelism, for activations with any strides and on any device. On the CPU, they pass through one reusable
/// buffer in shared memory. Every rank must call them in the same order, with tensors of the same dtype and shape, except for uneven
/// shards. Not thread-safe.
/// </summary>
internal sealed class TensorCollectives(ProcessGroup group) : IDisposable
{
    private SharedBuffer<byte>? staging;
    private TensorBackend? backend;

    public int Rank => group.Rank;

    public int WorldSize => group.WorldSize;

    /// <summary>The total time spent in collectives.</summary>
    public TimeSpan Time { get; private set; }

    /// <summary>Returns the sum over the ranks as a new tensor, which is bitwise the same on all ranks.</summary>
    public Tensor AllReduce(Tensor input)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor sum = AllocateStaging(scope, input.numel(), input).view(input.shape);
        sum.copy_(input);
        Run(TensorCall.AllReduce(sum));
        // Autograd refuses in-place changes of a view that a custom function has returned.
        return (HostStaging.IsAddressable(input) ? sum.clone() : sum.detach()).MoveToOuterDisposeScope();
    }

    /// <summary>All-reduces a contiguous tensor in place.</summary>
    public void AllReduceInPlace(Tensor tensor, ReduceOperation operation = ReduceOperation.Sum) =>
        Run(TensorCall.AllReduce(tensor, operation));

    /// <summary>
    /// Concatenates the ranks' shards along a dimension, whose full length is <paramref name="length"/>. If the ranks do not divide that
    /// length, the first ranks' shards are longer by one.
    /// </summary>
    public Tensor AllGather(Tensor shard, long dimension, long length)
    {
        using DisposeScope scope = NewDisposeScope();
        long[] shape = shard.shape;
        dimension = dimension < 0 ? dimension + shape.Length : dimension;
        long elementsPerIndex = shard.numel() / shape[dimension];

        // Each rank's shard gets a slot in a flat buffer. NCCL gathers only equal sizes, so on a device all slots are padded to the size of
        // the first shard, which is the longest.
        bool isPadded = !HostStaging.IsAddressable(shard);
        long[] slotLengths =
            [.. Enumerable.Range(0, WorldSize).Select(rank => elementsPerIndex * EvenParts.Length(length, WorldSize, isPadded ? 0 : rank))];
        Tensor all = AllocateStaging(scope, slotLengths.Sum(), shard);
        Tensor local = isPadded ? all.narrow(0, Rank * slotLengths[0], slotLengths[0]) : shard.detach().contiguous();
        if (isPadded) local.narrow(0, 0, shard.numel()).view(shape).copy_(shard.detach());
        Run(TensorCall.AllGather(local, all) with { Counts = isPadded ? null : [.. slotLengths.Select(slot => slot * shard.ElementSize)] });

        // Views each slot in its shard's shape, without the padding.
        var shards = new Tensor[WorldSize];
        long start = 0;
        for (int rank = 0; rank < shards.Length; rank++)
        {
            shape[dimension] = EvenParts.Length(length, shards.Length, rank);
            shards[rank] = all.narrow(0, start, elementsPerIndex * shape[dimension]).view(shape);
            start += slotLengths[rank];
        }

        return cat(shards, dimension).MoveToOuterDisposeScope();
    }

    /// <summary>Sums over the ranks, and returns this rank's shard along a dimension. The number of ranks must divide its length.</summary>
    public Tensor ReduceScatter(Tensor input, long dimension)
    {
        using DisposeScope scope = NewDisposeScope();
        long[] shape = input.shape;
        long outer = shape.Take((int)dimension).Aggregate(1L, static (product, size) => product * size);
        shape[dimension] /= WorldSize;
        // Rearranges [outer, ranks, rest] into [ranks, outer, rest], so that each rank's shard is contiguous.
        Tensor shards = AllocateStaging(scope, input.numel(), input);
        shards.view(WorldSize, outer, -1).copy_(input.reshape(outer, WorldSize, -1).transpose(0, 1));
        Tensor sum = empty(shape, input.dtype, input.device);
        Run(TensorCall.ReduceScatter(shards, sum));
        return sum.MoveToOuterDisposeScope();
    }

    /// <summary>Returns a view of this rank's shard of a tensor along a dimension.</summary>
    public Tensor Slice(Tensor full, long dimension)
    {
        long length = full.shape[dimension < 0 ? dimension + full.dim() : dimension];
        return full.narrow(dimension, EvenParts.Start(length, WorldSize, Rank), EvenParts.Length(length, WorldSize, Rank));
    }

    public void Dispose()
    {
        staging?.Dispose();
        staging = null;
    }

    private void Run(in TensorCall call, [CallerLineNumber] int line = 0)
    {
        backend ??= TensorBackend.Of(group, call.Input.device, TensorCallKind.AllGather, TensorCallKind.ReduceScatter);
        long start = Stopwatch.GetTimestamp();
        backend.Run(call, line: line);
        Time += Stopwatch.GetElapsedTime(start);
    }

    // On the CPU, the next collective reuses this memory, so callers must not return a view of it.
    private Tensor AllocateStaging(DisposeScope scope, long elements, Tensor like)
    {
        long bytes = elements * like.ElementSize;
        bool fitsSharedBuffer = HostStaging.IsAddressable(like) && bytes <= int.MaxValue;
        if (!fitsSharedBuffer) return empty(elements, like.dtype, like.device);
        if (staging is null || staging.Length < bytes)
        {
            int capacity = (int)Math.Min(int.MaxValue, Math.Max(bytes, 2L * (staging?.Length ?? 0)));
            staging?.Dispose();
            staging = group.AllocateShared<byte>(capacity);
        }

        Tensor view = BorrowedTensor.Create(staging.Pointer, elements, like.dtype);
        scope.Attach(view);
        return view;
    }
}
