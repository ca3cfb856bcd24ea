using System.Numerics.Tensors;
using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages a vector over the ranks while less than all of it is sent. Every rank makes the same one and calls it at the
/// same time; results are bitwise equal on all ranks. Values have to be finite.
/// </summary>
/// <remarks>
/// <c>fp16</c>, <c>bf16</c> and <c>randomk</c> use one all-reduce, <c>powersgd</c> two, and <c>topk</c> an all-gather. <c>int8</c>,
/// <c>qsgd</c>, both kinds of <c>signsgd</c> and custom codecs use <c>TwoPassAllReduce</c>.
/// </remarks>
internal abstract class CompressedAllReduce(ProcessGroup group)
{
    /// <summary>Measures <see cref="CommunicationTime"/>.</summary>
    public TimeProvider Clock { get; set; } = TimeProvider.System;

    /// <summary>The time for which calls have waited for other ranks.</summary>
    public TimeSpan CommunicationTime { get; private set; }

    /// <summary>
    /// The bytes that this rank has sent, as rings and pairwise exchanges send them: shared memory moves fewer, since there
    /// every rank reads what another wrote once.
    /// </summary>
    public long BytesSent { get; private set; }

    protected ProcessGroup Group => group;

    /// <summary>Replaces <paramref name="values"/> by the average over the ranks of what each of them sends.</summary>
    /// <param name="values">This rank's values.</param>
    /// <param name="residual">As long: becomes what of them this rank did not send. Empty: not wanted.</param>
    public abstract void Average(Span<float> values, Span<float> residual);

    /// <summary>Keeps the state that the last average has led to, or goes back to the one before.</summary>
    public virtual void FinishStep(bool apply) { }

    /// <summary>Adds what is kept of averages, and so has still to reach all ranks, to what this rank has not sent itself.</summary>
    public virtual void AddAverageResidual(Span<float> residual) { }

    /// <summary>Returns the state between two averages besides what ranks have not sent, by the parameters' names.</summary>
    public virtual IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots) => [];

    /// <summary>
    /// Returns a codec's position, which ranks have in common. It stands under each parameter's name, since other ranks may put other
    /// parameters together.
    /// </summary>
    protected static IEnumerable<StateTensor> CodecPositionState(Codec codec, IReadOnlyList<ParameterSlot> slots)
    {
        long latest = 0;
        return slots.Select(slot => StateTensor.OfNumber(
            "compression.position", slot.Name, codec.Position, Placement.Whole(),
            restored => codec.Position = latest = Math.Max(latest, restored)));
    }

    protected long Now() => Clock.GetTimestamp();

    /// <summary>Notes a call that began at a given time, and in which this rank sent a number of bytes.</summary>
    protected void RecordCommunication(long start, long bytes)
    {
        CommunicationTime += Clock.GetElapsedTime(start);
        BytesSent += bytes;
    }

    /// <summary>Returns the bytes that a rank sends in a ring all-reduce of a buffer.</summary>
    protected long RingBytes(long bytes) => 2 * (Group.WorldSize - 1) * bytes / Group.WorldSize;

    /// <summary>Sets <paramref name="residual"/> to the values less what the payload stands for.</summary>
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
