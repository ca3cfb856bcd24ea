using System.Numerics.Tensors;
using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages in two passes, with one part of the vector for each rank: it gets the other ranks' payloads of its part, and sends them all a
/// payload of the average (Tang et al. 2019, "DoubleSqueeze", algorithm 1, with the server's work divided among the ranks as in 1-bit Adam,
/// Tang et al. 2021). Each rank sends as many values as in an ordinary all-reduce, all of them compressed.
/// </summary>
internal sealed class TwoPassAllReduce : CompressedAllReduce
{
    private readonly Codec codec;
    private readonly bool hasErrorFeedback;
    private readonly int[] starts;
    private readonly int[] max;
    private readonly int[] sendLengths;
    private readonly int[] receiveLengths;
    private readonly byte[] send;
    private readonly byte[] receive;
    private readonly float[] part;
    private float[] averageResidual;
    private float[] nextAverageResidual;

    /// <param name="group">The ranks.</param>
    /// <param name="codec">The codec; random choices should be other ones on each rank.</param>
    /// <param name="length">The number of values.</param>
    /// <param name="hasErrorFeedback">Whether ranks keep what is not sent, of their values and of the average of their part.</param>
    public TwoPassAllReduce(ProcessGroup group, Codec codec, int length, bool hasErrorFeedback) : base(group)
    {
        this.codec = codec;
        this.hasErrorFeedback = hasErrorFeedback;
        int size = group.WorldSize;
        starts = [.. Enumerable.Range(0, size + 1).Select(rank => (int)((long)length * rank / size))];
        max = [.. Enumerable.Range(0, size).Select(rank => codec.MaxEncodedLength(starts[rank + 1] - starts[rank]))];
        sendLengths = new int[size];
        receiveLengths = new int[size];
        int mine = starts[group.Rank + 1] - starts[group.Rank];
        send = AllocatePinned(max.Sum());
        receive = AllocatePinned(Math.Max(send.Length, checked(max[group.Rank] * size)));
        part = new float[mine];
        averageResidual = hasErrorFeedback ? new float[mine] : [];
        nextAverageResidual = hasErrorFeedback ? new float[mine] : [];
    }

    public override void Average(Span<float> values, Span<float> kept)
    {
        Scatter(values, kept);
        int mine = AveragePart();
        Gather(mine, values);
    }

    public override void FinishStep(bool apply)
    {
        if (apply) (averageResidual, nextAverageResidual) = (nextAverageResidual, averageResidual);
    }

    public override void AddAverageResidual(Span<float> kept)
    {
        if (!hasErrorFeedback) return;
        // One rank's values count for one part of the average.
        Span<float> mine = kept.Slice(starts[Group.Rank], averageResidual.Length);
        TensorPrimitives.MultiplyAdd(averageResidual, Group.WorldSize, mine, mine);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots)
    {
        foreach (StateTensor position in CodecPositionState(codec, slots)) yield return position;
        (int start, int end) = (starts[Group.Rank], starts[Group.Rank + 1]);
        foreach (ParameterSlot slot in slots)
        {
            int from = Math.Max(slot.Offset, start), to = Math.Min(slot.Offset + slot.Length, end);
            if (!hasErrorFeedback || from >= to) continue;
            var placement = new Placement(TensorSlice.Whole(slot.Shape).Range(from - slot.Offset, to - from));
            StateTensor rest = StateTensor.OfArray("compression.average-residual", slot.Name, averageResidual, from - start, placement);
            // It is the rounding error of one average, and no other rank has it.
            yield return rest with { IsExpendable = true };
        }
    }

    private int LengthBytes => codec.HasFixedLength ? 0 : (Group.WorldSize - 1) * sizeof(int);

    private void Scatter(ReadOnlySpan<float> values, Span<float> kept)
    {
        int offset = 0;
        for (int rank = 0; rank < max.Length; rank++)
        {
            ReadOnlySpan<float> those = values[starts[rank]..starts[rank + 1]];
            int length = codec.Encode(those, send.AsSpan(offset, max[rank]));
            ComputeResidual(codec, send.AsSpan(offset, length), those, kept.IsEmpty ? default : kept[starts[rank]..starts[rank + 1]]);
            sendLengths[rank] = length;
            offset += length;
        }

        long start = Now();
        int mine = max[Group.Rank];
        if (codec.HasFixedLength)
        {
            Array.Fill(receiveLengths, mine);
        }
        else
        {
            Group.AllToAll(sendLengths, receiveLengths.AsSpan());
        }

        int total = PayloadLengths.CheckAndSum(receiveLengths, mine);
        Group.AllToAll(send.AsSpan(0, offset), receive.AsSpan(0, total), sendLengths, receiveLengths);
        RecordCommunication(start, (long)(Group.AllToAllHops * (offset - sendLengths[Group.Rank] + LengthBytes)));
    }

    /// <returns>The bytes that the average takes.</returns>
    private int AveragePart()
    {
        DecodeMean(codec, receive, receiveLengths, part);
        if (hasErrorFeedback) TensorPrimitives.Add(part, averageResidual, part);
        int mine = codec.Encode(part, send);
        if (hasErrorFeedback) ComputeResidual(codec, send.AsSpan(0, mine), part, nextAverageResidual);
        return mine;
    }

    private void Gather(int mine, Span<float> values)
    {
        long start = Now();
        if (codec.HasFixedLength)
        {
            max.CopyTo(receiveLengths, 0);
        }
        else
        {
            Group.AllGather([mine], receiveLengths.AsSpan());
        }

        for (int rank = 0; rank < max.Length; rank++)
        {
            if (receiveLengths[rank] > max[rank])
            {
                throw new InvalidDataException(
                    $"rank {rank} announced a compressed average of {receiveLengths[rank]} bytes, which exceeds the maximum of "
                    + $"{max[rank]}");
            }
        }

        int total = PayloadLengths.CheckAndSum(receiveLengths, receive.Length);
        Group.AllGather(send.AsSpan(0, mine), receive.AsSpan(0, total), receiveLengths);
        RecordCommunication(start, ((Group.WorldSize - 1L) * total / Group.WorldSize) + LengthBytes);
        int offset = 0;
        for (int rank = 0; rank < max.Length; rank++)
        {
            codec.Decode(receive.AsSpan(offset, receiveLengths[rank]), values[starts[rank]..starts[rank + 1]]);
            offset += receiveLengths[rank];
        }
    }
}
