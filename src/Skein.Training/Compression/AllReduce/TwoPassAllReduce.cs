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
    private float[] residual;
    private float[] nextResidual;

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
        send = Buffer(max.Sum());
        receive = Buffer(Math.Max(send.Length, checked(max[group.Rank] * size)));
        part = new float[mine];
        residual = hasErrorFeedback ? new float[mine] : [];
        nextResidual = hasErrorFeedback ? new float[mine] : [];
    }

    public override void Average(Span<float> values, Span<float> kept)
    {
        Scatter(values, kept);
        int mine = AveragePart();
        Gather(mine, values);
    }

    public override void Settle(bool apply)
    {
        if (apply) (residual, nextResidual) = (nextResidual, residual);
    }

    public override void AddRest(Span<float> kept)
    {
        if (!hasErrorFeedback) return;
        // One rank's values count for one part of the average.
        Span<float> mine = kept.Slice(starts[Group.Rank], residual.Length);
        TensorPrimitives.MultiplyAdd(residual, Group.WorldSize, mine, mine);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterPlace> places)
    {
        foreach (StateTensor position in PositionOf(codec, places)) yield return position;
        (int start, int end) = (starts[Group.Rank], starts[Group.Rank + 1]);
        foreach (ParameterPlace place in places)
        {
            int from = Math.Max(place.Offset, start), to = Math.Min(place.Offset + place.Length, end);
            if (!hasErrorFeedback || from >= to) continue;
            var placement = new Placement(TensorSlice.Whole(place.Shape).Range(from - place.Offset, to - from));
            StateTensor rest = StateTensor.OfArray("compression.average-residual", place.Name, residual, from - start, placement);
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

        int total = Lengths.Check(receiveLengths, mine);
        Group.AllToAll(send.AsSpan(0, offset), receive.AsSpan(0, total), sendLengths, receiveLengths);
        Communicated(start, (long)(Group.AllToAllHops * (offset - sendLengths[Group.Rank] + LengthBytes)));
    }

    /// <returns>The bytes that the average takes.</returns>
    private int AveragePart()
    {
        DecodeMean(codec, receive, receiveLengths, part);
        if (hasErrorFeedback) TensorPrimitives.Add(part, residual, part);
        int mine = codec.Encode(part, send);
        if (hasErrorFeedback) ComputeResidual(codec, send.AsSpan(0, mine), part, nextResidual);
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

        int total = Lengths.Check(receiveLengths, receive.Length);
        Group.AllGather(send.AsSpan(0, mine), receive.AsSpan(0, total), receiveLengths);
        Communicated(start, ((Group.WorldSize - 1L) * total / Group.WorldSize) + LengthBytes);
        int offset = 0;
        for (int rank = 0; rank < max.Length; rank++)
        {
            codec.Decode(receive.AsSpan(offset, receiveLengths[rank]), values[starts[rank]..starts[rank + 1]]);
            offset += receiveLengths[rank];
        }
    }
}
