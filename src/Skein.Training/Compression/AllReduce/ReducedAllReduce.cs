using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages by one ordinary all-reduce of the payload, for codecs whose payloads are numbers that can be summed as they are.
/// </summary>
/// <typeparam name="T">The payload's numbers.</typeparam>
/// <param name="group">The ranks.</param>
/// <param name="codec">The codec, the same on all ranks.</param>
/// <param name="headerLength">The bytes of a payload before its numbers, which are the same on all ranks.</param>
/// <param name="length">The number of values.</param>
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
