using System.Numerics.Tensors;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// A compressed reduce-scatter followed by a compressed all-gather, for codecs whose payloads cannot be summed, such as int8 and QSGD. The
/// vector has one chunk for each rank. (1) Every rank compresses each chunk, and sends it to the chunk's owner. (2) The owner decodes and
/// averages them, and compresses the average. (3) The ranks all-gather the compressed averages. This is DoubleSqueeze (Tang et al. 2019,
/// algorithm 1), with the server's work sharded over the ranks as in 1-bit Adam (Tang et al. 2021). Each rank sends as many values as in a
/// ring all-reduce, all of them compressed.
/// </summary>
internal sealed class TwoPassAllReduce : CompressedAllReduce
{
    private readonly Codec codec;
    private readonly bool hasErrorFeedback;
    private readonly int[] chunkStarts;
    private readonly int[] maxPayloadLengths;
    private readonly int[] sendLengths;
    private readonly int[] receiveLengths;
    private readonly byte[] send;
    private readonly byte[] receive;
    private readonly float[] localAverage;

    // The error from compressing this rank's chunk of the average: that of the last applied step, and that of the current step.
    private float[] averageResidual;
    private float[] nextAverageResidual;

    /// <param name="group">The ranks to average over.</param>
    /// <param name="codec">The codec. A randomized codec should have a different seed on each rank.</param>
    /// <param name="length">The length of the uncompressed vector.</param>
    /// <param name="hasErrorFeedback">Whether the error from compressing the average is added to the next step's average.</param>
    public TwoPassAllReduce(ProcessGroup group, Codec codec, int length, bool hasErrorFeedback) : base(group)
    {
        this.codec = codec;
        this.hasErrorFeedback = hasErrorFeedback;
        int size = group.WorldSize;
        chunkStarts = [.. Enumerable.Range(0, size + 1).Select(rank => (int)((long)length * rank / size))];
        maxPayloadLengths =
            [.. Enumerable.Range(0, size).Select(rank => codec.MaxEncodedLength(chunkStarts[rank + 1] - chunkStarts[rank]))];
        sendLengths = new int[size];
        receiveLengths = new int[size];
        int chunkLength = chunkStarts[group.Rank + 1] - chunkStarts[group.Rank];
        send = AllocatePinned(maxPayloadLengths.Sum());
        receive = AllocatePinned(Math.Max(send.Length, checked(maxPayloadLengths[group.Rank] * size)));
        localAverage = new float[chunkLength];
        averageResidual = hasErrorFeedback ? new float[chunkLength] : [];
        nextAverageResidual = hasErrorFeedback ? new float[chunkLength] : [];
    }

    public override void Average(Span<float> values, Span<float> residual)
    {
        AllToAllChunks(values, residual);
        int payloadLength = AverageLocalChunk();
        AllGatherAverages(payloadLength, values);
    }

    public override void FinishStep(bool apply)
    {
        if (apply) (averageResidual, nextAverageResidual) = (nextAverageResidual, averageResidual);
    }

    public override void AddAverageResidual(Span<float> residual)
    {
        if (!hasErrorFeedback) return;
        // A rank's residual is divided by the world size when it is averaged, so scale this one up.
        Span<float> localChunk = residual.Slice(chunkStarts[Group.Rank], averageResidual.Length);
        TensorPrimitives.MultiplyAdd(averageResidual, Group.WorldSize, localChunk, localChunk);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots)
    {
        foreach (StateTensor position in CodecPositionState(codec, slots)) yield return position;
        int start = chunkStarts[Group.Rank], end = chunkStarts[Group.Rank + 1];
        foreach (ParameterSlot slot in slots)
        {
            // The range in which the parameter overlaps this rank's chunk.
            int from = Math.Max(slot.Offset, start), to = Math.Min(slot.Offset + slot.Length, end);
            if (!hasErrorFeedback || from >= to) continue;
            var placement = new Placement(TensorSlice.Whole(slot.Shape).Range(from - slot.Offset, to - from));
            StateTensor state = StateTensor.OfArray("compression.average-residual", slot.Name, averageResidual, from - start, placement);
            // Only this rank has this state, but losing it costs only the rounding error of one average.
            yield return state with { IsExpendable = true };
        }
    }

    // If payloads vary in length, each pass first sends their lengths.
    private int LengthExchangeBytes => codec.HasFixedLength ? 0 : (Group.WorldSize - 1) * sizeof(int);

    private void AllToAllChunks(ReadOnlySpan<float> values, Span<float> residual)
    {
        int offset = 0;
        for (int rank = 0; rank < maxPayloadLengths.Length; rank++)
        {
            Range chunk = chunkStarts[rank]..chunkStarts[rank + 1];
            int length = codec.Encode(values[chunk], send.AsSpan(offset, maxPayloadLengths[rank]));
            if (!residual.IsEmpty) ComputeResidual(codec, send.AsSpan(offset, length), values[chunk], residual[chunk]);
            sendLengths[rank] = length;
            offset += length;
        }

        long start = Now();
        int maxLength = maxPayloadLengths[Group.Rank];
        if (codec.HasFixedLength) Array.Fill(receiveLengths, maxLength);
        else Group.AllToAll(sendLengths, receiveLengths.AsSpan());

        int total = PayloadLengths.CheckAndSum(receiveLengths, maxLength);
        Group.AllToAll(send.AsSpan(0, offset), receive.AsSpan(0, total), sendLengths, receiveLengths);
        RecordCommunication(start, (long)(Group.AllToAllHops * (offset - sendLengths[Group.Rank] + LengthExchangeBytes)));
    }

    /// <summary>Averages the received payloads of this rank's chunk, and compresses the result.</summary>
    /// <returns>The length of the payload, which is in the send buffer.</returns>
    private int AverageLocalChunk()
    {
        DecodeMean(codec, receive, receiveLengths, localAverage);
        if (hasErrorFeedback) TensorPrimitives.Add(localAverage, averageResidual, localAverage);
        int payloadLength = codec.Encode(localAverage, send);
        if (hasErrorFeedback) ComputeResidual(codec, send.AsSpan(0, payloadLength), localAverage, nextAverageResidual);
        return payloadLength;
    }

    private void AllGatherAverages(int payloadLength, Span<float> values)
    {
        long start = Now();
        if (codec.HasFixedLength) maxPayloadLengths.CopyTo(receiveLengths, 0);
        else Group.AllGather([payloadLength], receiveLengths.AsSpan());

        for (int rank = 0; rank < maxPayloadLengths.Length; rank++)
        {
            if (receiveLengths[rank] > maxPayloadLengths[rank])
            {
                throw new InvalidDataException(
                    $"rank {rank} announced a compressed average of {receiveLengths[rank]} bytes, which exceeds the maximum of "
                    + $"{maxPayloadLengths[rank]}");
            }
        }

        int total = PayloadLengths.CheckAndSum(receiveLengths, receive.Length);
        Group.AllGather(send.AsSpan(0, payloadLength), receive.AsSpan(0, total), receiveLengths);
        RecordCommunication(start, ((Group.WorldSize - 1L) * total / Group.WorldSize) + LengthExchangeBytes);
        int offset = 0;
        for (int rank = 0; rank < maxPayloadLengths.Length; rank++)
        {
            codec.Decode(receive.AsSpan(offset, receiveLengths[rank]), values[chunkStarts[rank]..chunkStarts[rank + 1]]);
            offset += receiveLengths[rank];
        }
    }
}
