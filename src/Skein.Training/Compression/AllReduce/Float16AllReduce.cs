using Skein.Core.Compression.Codecs;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages in fp16, like PyTorch's <c>fp16_compress_hook</c>, but with a scale for each block so that no value overflows. A small
/// all-reduce first gives all ranks the same scales, and a second one averages the fp16 values.
/// </summary>
internal sealed class Float16AllReduce(ProcessGroup group, Codec codec, int length) : CompressedAllReduce(group)
{
    private readonly byte[] payload = AllocatePinned(codec.MaxEncodedLength(length));

    public override void Average(Span<float> values, Span<float> residual)
    {
        Span<float> scales = Float16Codec.Scales(payload, values.Length);
        Span<Half> narrow = Float16Codec.Values(payload, values.Length);
        Float16Codec.Measure(values, scales);
        long start = Now();
        Group.AllReduce(scales, ReduceOperation.Max);
        RecordCommunication(start, RingBytes(scales.Length * sizeof(float)));

        Float16Codec.Narrow(values, scales, narrow);
        ComputeResidual(codec, payload, values, residual);
        start = Now();
        Group.AllReduce(narrow, ReduceOperation.Average);
        RecordCommunication(start, RingBytes(payload.Length - (scales.Length * sizeof(float))));
        codec.Decode(payload, values);
    }
}
