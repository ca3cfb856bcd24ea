using System.Numerics.Tensors;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// The base of the all-reduces that average a compressed vector over the ranks, like PyTorch DDP's communication hooks. Every rank must
/// create the same subclass and call it at the same time. The values must be finite, and the results are bitwise equal on all ranks.
/// </summary>
/// <remarks>
/// <c>fp16</c>, <c>bf16</c> and <c>randomk</c> use one all-reduce, <c>powersgd</c> two, and <c>topk</c> an all-gather. <c>int8</c>,
/// <c>qsgd</c>, both kinds of <c>signsgd</c> and custom codecs use <c>TwoPassAllReduce</c>.
/// </remarks>
internal abstract class CompressedAllReduce(ProcessGroup group)
{
    /// <summary>The clock that measures <see cref="CommunicationTime"/>.</summary>
    public TimeProvider Clock { get; set; } = TimeProvider.System;

    /// <summary>The total time spent in collectives.</summary>
    public TimeSpan CommunicationTime { get; private set; }

    /// <summary>
    /// The total bytes that this rank has sent, counted as for ring and pairwise exchanges. Shared memory moves fewer, because every rank
    /// reads what another rank wrote once.
    /// </summary>
    public long BytesSent { get; private set; }

    protected ProcessGroup Group => group;

    /// <summary>Replaces <paramref name="values"/> by the average of all ranks' compressed values.</summary>
    /// <param name="values">This rank's values.</param>
    /// <param name="residual">
    /// Receives this rank's compression error: its values minus their compressed form. Empty if the caller does not need it.
    /// </param>
    public abstract void Average(Span<float> values, Span<float> residual);

    /// <summary>Commits the state from the last <see cref="Average"/> if the step is applied, and otherwise discards it.</summary>
    public virtual void FinishStep(bool apply) { }

    /// <summary>
    /// Adds the error from compressing the average itself, if this method has one, to this rank's residual. The error then survives a
    /// change of method.
    /// </summary>
    public virtual void AddAverageResidual(Span<float> residual) { }

    /// <summary>Returns the method's checkpoint state, by parameter name. The caller saves this rank's residual itself.</summary>
    public virtual IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots) => [];

    /// <summary>
    /// Returns the checkpoint state of a codec's position, which is equal on all ranks. It is stored under each parameter's name, because a
    /// resumed job may group the parameters into other buckets.
    /// </summary>
    protected static IEnumerable<StateTensor> CodecPositionState(Codec codec, IReadOnlyList<ParameterSlot> slots)
    {
        long latest = 0;
        return slots.Select(slot => StateTensor.OfNumber(
            "compression.position", slot.Name, codec.Position, Placement.Whole(),
            restored => codec.Position = latest = Math.Max(latest, restored)));
    }

    protected long Now() => Clock.GetTimestamp();

    /// <summary>
    /// Records a collective that began at the timestamp <paramref name="start"/>, and the bytes that this rank sent in it.
    /// </summary>
    protected void RecordCommunication(long start, long bytes)
    {
        CommunicationTime += Clock.GetElapsedTime(start);
        BytesSent += bytes;
    }

    /// <summary>Returns the bytes that a rank sends in a ring all-reduce of a buffer.</summary>
    protected long RingBytes(long bytes) => 2 * (Group.WorldSize - 1) * bytes / Group.WorldSize;

    /// <summary>Sets <paramref name="residual"/> to the values minus the decoded payload, unless it is empty.</summary>
    protected static void ComputeResidual(Codec codec, ReadOnlySpan<byte> payload, ReadOnlySpan<float> values, Span<float> residual)
    {
        if (residual.IsEmpty) return;
        codec.Decode(payload, residual);
        TensorPrimitives.Subtract(values, residual, residual);
    }

    protected static byte[] AllocatePinned(int length) => GC.AllocateArray<byte>(length, pinned: true);

    /// <summary>Decodes one payload of each rank, in rank order, and writes their mean.</summary>
    protected static void DecodeMean(Codec codec, ReadOnlySpan<byte> payloads, int[] lengths, Span<float> mean)
    {
        mean.Clear();
        foreach (int length in lengths)
        {
            codec.Add(payloads[..length], mean);
            payloads = payloads[length..];
        }

        TensorPrimitives.Multiply(mean, 1f / lengths.Length, mean);
    }
}
