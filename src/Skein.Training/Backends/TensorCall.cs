using static TorchSharp.torch;

namespace Skein.Training.Backends;

/// <summary>The operations of a <see cref="TensorBackend"/>.</summary>
internal enum TensorCallKind
{
    AllReduce,
    AllGather,
    ReduceScatter,
    AllToAll,
    Send,
    Receive,
}

/// <summary>A collective or a message, on contiguous tensors that require no gradient.</summary>
internal readonly record struct TensorCall(TensorCallKind Kind, Tensor Input, Tensor Output)
{
    public ReduceOperation Operation { get; private init; }

    /// <summary>Whether the call computes with the elements. Other calls only move bytes.</summary>
    public bool Reduces => Kind is TensorCallKind.AllReduce or TensorCallKind.ReduceScatter;

    /// <summary>Whether an all-reduce of 16-bit values may take a ring, which rounds the sum at every host.</summary>
    public bool ToleratesRounding { get; init; }

    /// <summary>The other rank of a message; null for a collective.</summary>
    public int? Peer { get; private init; }

    /// <summary>Tells messages apart, unless the backend <see cref="TensorBackend.MatchesByOrder"/>.</summary>
    public int Tag { get; private init; }

    /// <summary>The bytes of each rank's part of the output, in an all-to-all or an all-gather of unequal parts; otherwise null.</summary>
    public long[]? Counts { get; init; }

    /// <summary>The bytes of each rank's part of the input, in an all-to-all; otherwise null.</summary>
    public long[]? SentCounts { get; private init; }

    /// <summary>Reduces a tensor in place. The result is bitwise equal on all ranks.</summary>
    public static TensorCall AllReduce(Tensor tensor, ReduceOperation operation = ReduceOperation.Sum) =>
        new(TensorCallKind.AllReduce, tensor, tensor) { Operation = operation };

    /// <summary>Concatenates the ranks' parts. <paramref name="part"/> may be this rank's slice of <paramref name="whole"/>.</summary>
    public static TensorCall AllGather(Tensor part, Tensor whole) => new(TensorCallKind.AllGather, part, whole);

    /// <summary>The same for unequal parts, given the number of elements in each.</summary>
    public static TensorCall AllGather(Tensor part, Tensor whole, long[] lengths) =>
        AllGather(part, whole) with { Counts = CountBytes(whole, lengths) };

    /// <summary>Sends consecutive parts of a tensor to the ranks, and concatenates theirs, given the number of elements in each.</summary>
    public static TensorCall AllToAll(Tensor input, long[] sent, Tensor output, long[] received) =>
        new(TensorCallKind.AllToAll, input, output) { SentCounts = CountBytes(input, sent), Counts = CountBytes(output, received) };

    /// <summary>Gives each rank its equal part of the reduction. It may overwrite <paramref name="whole"/>.</summary>
    public static TensorCall ReduceScatter(Tensor whole, Tensor part, ReduceOperation operation = ReduceOperation.Sum) =>
        new(TensorCallKind.ReduceScatter, whole, part) { Operation = operation };

    public static TensorCall Send(Tensor tensor, int peer, int tag) => new(TensorCallKind.Send, tensor, tensor) { Peer = peer, Tag = tag };

    public static TensorCall Receive(Tensor tensor, int peer, int tag) => Send(tensor, peer, tag) with { Kind = TensorCallKind.Receive };

    /// <summary>Returns the all-to-all that sends each part of this one's output back to where it came from.</summary>
    public TensorCall Reverse() => this with { Input = Output, Output = Input, SentCounts = Counts, Counts = SentCounts };

    private static long[] CountBytes(Tensor tensor, long[] lengths) => Array.ConvertAll(lengths, length => length * tensor.ElementSize);
}
