namespace Skein.Training.Compression.AllReduce;

/// <summary>The method <c>none</c>: an ordinary all-reduce in float32, which leaves no residual.</summary>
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
