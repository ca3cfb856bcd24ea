using System.Diagnostics;
using System.Runtime.CompilerServices;
using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Collectives on activations of any layout and device. On the CPU they pass through one piece of memory that the ranks share. Every rank
/// calls them in the same order, with tensors of the same shape and type but for what is said. Not thread-safe.
/// </summary>
internal sealed class TensorCollectives(ProcessGroup group) : IDisposable
{
    private SharedBuffer<byte>? staging;
    private TensorBackend? backend;

    public int Rank => group.Rank;

    public int WorldSize => group.WorldSize;

    /// <summary>The time that they have taken.</summary>
    public TimeSpan Time { get; private set; }

    /// <summary>The sum over the ranks, bitwise the same on all of them.</summary>
    public Tensor AllReduce(Tensor input)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor sum = AllocateStaging(scope, input.numel(), input).view(input.shape);
        sum.copy_(input);
        Run(TensorCall.AllReduce(sum));
        // Autograd refuses in-place changes of a view that a custom function has returned.
        return (HostStaging.IsAddressable(input) ? sum.clone() : sum.detach()).MoveToOuterDisposeScope();
    }

    /// <summary>The same in place, of contiguous memory.</summary>
    public void AllReduceInPlace(Tensor tensor, ReduceOperation operation = ReduceOperation.Sum) =>
        Run(TensorCall.AllReduce(tensor, operation));

    /// <summary>
    /// The ranks' parts one after the other along a dimension, whose whole length is <paramref name="length"/>: where it does not
    /// divide, the first ranks' parts are one longer.
    /// </summary>
    public Tensor AllGather(Tensor shard, long dimension, long length)
    {
        using DisposeScope scope = NewDisposeScope();
        long[] shape = shard.shape;
        dimension = dimension < 0 ? dimension + shape.Length : dimension;
        long elementsPerIndex = shard.numel() / shape[dimension];
        // NCCL gathers only equal parts, so on a device each part has the room of the first, which is the longest.
        bool isPadded = !HostStaging.IsAddressable(shard);
        long[] slotLengths =
            [.. Enumerable.Range(0, WorldSize).Select(rank => elementsPerIndex * EvenParts.Length(length, WorldSize, isPadded ? 0 : rank))];
        Tensor all = AllocateStaging(scope, slotLengths.Sum(), shard);
        Tensor local = isPadded ? all.narrow(0, Rank * slotLengths[0], slotLengths[0]) : shard.detach().contiguous();
        if (isPadded) local.narrow(0, 0, shard.numel()).view(shape).copy_(shard.detach());
        Run(TensorCall.AllGather(local, all) with { Counts = isPadded ? null : [.. slotLengths.Select(slotLength => slotLength * shard.ElementSize)] });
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

    /// <summary>This rank's part, along a dimension that divides by the number of ranks, of the sum over the ranks.</summary>
    public Tensor ReduceScatter(Tensor input, long dimension)
    {
        using DisposeScope scope = NewDisposeScope();
        long[] shape = input.shape;
        long outer = shape.Take((int)dimension).Aggregate(1L, static (product, size) => product * size);
        shape[dimension] /= WorldSize;
        // Each rank's part in one piece.
        Tensor shards = AllocateStaging(scope, input.numel(), input);
        shards.view(WorldSize, outer, -1).copy_(input.reshape(outer, WorldSize, -1).transpose(0, 1));
        Tensor sum = empty(shape, input.dtype, input.device);
        Run(TensorCall.ReduceScatter(shards, sum));
        return sum.MoveToOuterDisposeScope();
    }

    /// <summary>This rank's part of a tensor along a dimension, a view.</summary>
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

    // On the CPU, its memory is the next collective's: nothing of it may be returned.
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
