using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>Sends every rank's payload to every other, for payloads so small that their number does not matter.</summary>
internal sealed class GatheredAllReduce(ProcessGroup group, Codec codec, int length) : CompressedAllReduce(group)
{
    private readonly byte[] payload = Buffer(codec.MaxEncodedLength(length));
    private readonly int[] lengths = new int[group.WorldSize];
    private byte[] received = [];

    public override void Average(Span<float> values, Span<float> residual)
    {
        int length = codec.Encode(values, payload);
        ComputeResidual(codec, payload.AsSpan(0, length), values, residual);
        long start = Now();
        Group.AllGather([length], lengths.AsSpan());
        int total = Lengths.Check(lengths, payload.Length);
        if (received.Length < total) received = Buffer(total);
        Group.AllGather(payload.AsSpan(0, length), received.AsSpan(0, total), lengths);
        Communicated(start, (Group.WorldSize - 1L) * (total + (lengths.Length * sizeof(int))) / Group.WorldSize);

        DecodeMean(codec, received, lengths, values);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterPlace> places) => PositionOf(codec, places);
}
