using Skein.Collectives;

namespace Skein.Training.Compression.AllReduce;

/// <summary>Sends every value as it is.</summary>
internal sealed class PlainAllReduce(ProcessGroup group) : CompressedAllReduce(group)
{
    public override void Average(Span<float> values, Span<float> residual)
    {
        residual.Clear();
        long start = Now();
        Group.AllReduce(values, ReduceOperation.Average);
        RecordCommunication(start, RingBytes(values.Length * sizeof(float)));
    }
}
