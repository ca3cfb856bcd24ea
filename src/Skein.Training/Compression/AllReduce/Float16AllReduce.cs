using Skein.Collectives;

namespace Skein.Training.Compression.AllReduce;

/// <summary>Averages by one ordinary all-reduce of binary16, once the ranks have agreed on the scales.</summary>
internal sealed class Float16AllReduce(ProcessGroup group, Codec codec, int length) : CompressedAllReduce(group)
{
    private readonly byte[] payload = AllocatePinned(codec.MaxEncodedLength(length));

    public override void Average(Span<float> values, Span<float> residual)
    {
        Span<float> scales = PayloadLayout.Float16Scales(payload, values.Length);
        Span<Half> narrow = PayloadLayout.Float16Values(payload, values.Length);
        PayloadLayout.MeasureFloat16(values, scales);
        long start = Now();
        Group.AllReduce(scales, ReduceOperation.Max);
        RecordCommunication(start, RingBytes(scales.Length * sizeof(float)));

        PayloadLayout.NarrowFloat16(values, scales, narrow);
        ComputeResidual(codec, payload, values, residual);
        start = Now();
        Group.AllReduce(narrow, ReduceOperation.Average);
        RecordCommunication(start, RingBytes(payload.Length - (scales.Length * sizeof(float))));
        codec.Decode(payload, values);
    }
}
