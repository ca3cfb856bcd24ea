using System.Runtime.InteropServices;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages by one ordinary all-reduce of the compressed payload. It serves <c>bf16</c> and <c>randomk</c>, whose payloads are arrays of
/// numbers that can be summed without decoding.
/// </summary>
/// <typeparam name="T">The element type of the payload.</typeparam>
/// <param name="group">The ranks to average over.</param>
/// <param name="codec">The codec, the same on all ranks.</param>
/// <param name="headerLength">The length in bytes of the payload's header, which is equal on all ranks and is not sent.</param>
/// <param name="length">The length of the uncompressed vector.</param>
internal sealed class ReducedAllReduce<T>(ProcessGroup group, Codec codec, int headerLength, int length)
    : CompressedAllReduce(group) where T : unmanaged
{
    private readonly byte[] payload = AllocatePinned(codec.MaxEncodedLength(length));

    public override void Average(Span<float> values, Span<float> residual)
    {
        codec.Encode(values, payload);
        ComputeResidual(codec, payload, values, residual);
        long start = Now();
        Group.AllReduce(MemoryMarshal.Cast<byte, T>(payload.AsSpan(headerLength)), ReduceOperation.Average);
        RecordCommunication(start, RingBytes(payload.Length - headerLength));
        codec.Decode(payload, values);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots) => CodecPositionState(codec, slots);
}
