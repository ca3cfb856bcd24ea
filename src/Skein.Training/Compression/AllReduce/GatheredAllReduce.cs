using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages by all-gathering the ranks' compressed payloads, which every rank then decodes. Top-k uses it: each rank selects other indices,
/// so the payloads cannot be summed, but they are small enough to send to all ranks.
/// </summary>
internal sealed class GatheredAllReduce(ProcessGroup group, Codec codec, int length) : CompressedAllReduce(group)
{
    private readonly byte[] payload = AllocatePinned(codec.MaxEncodedLength(length));
    private readonly int[] lengths = new int[group.WorldSize];
    private byte[] received = [];

    public override void Average(Span<float> values, Span<float> residual)
    {
        int length = codec.Encode(values, payload);
        ComputeResidual(codec, payload.AsSpan(0, length), values, residual);
        long start = Now();
        // Payloads vary in length, so the ranks exchange the lengths first.
        Group.AllGather([length], lengths.AsSpan());
        int total = PayloadLengths.CheckAndSum(lengths, payload.Length);
        if (received.Length < total) received = AllocatePinned(total);
        Group.AllGather(payload.AsSpan(0, length), received.AsSpan(0, total), lengths);
        RecordCommunication(start, (Group.WorldSize - 1L) * (total + (lengths.Length * sizeof(int))) / Group.WorldSize);

        DecodeMean(codec, received, lengths, values);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots) => CodecPositionState(codec, slots);
}
