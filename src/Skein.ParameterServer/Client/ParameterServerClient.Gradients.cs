using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Shards;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Client;

/// <content>How gradients are sent: as they lie in memory, or compressed; with the push, or before it.</content>
internal sealed partial class ParameterServerClient
{
    /// <summary>
    /// Sends some gradients of the next push early, while others are still being computed. That push must list them in
    /// <see cref="StepPush.SentAhead"/> or resend them; nothing is applied until it arrives.
    /// </summary>
    /// <param name="gradients">The gradients by parameter index; none may be absent.</param>
    public void PushAhead(IReadOnlyDictionary<int, ParameterMemory> gradients)
    {
        foreach (ShardChannel channel in channels)
        {
            try
            {
                foreach ((int index, ParameterSlice slice) in channel.Layout.Slices.Index())
                {
                    if (!gradients.TryGetValue(parameterIndex[slice.Parameter], out ParameterMemory memory)) continue;
                    ReadOnlySpan<byte> values = encode is null
                        ? MemoryMarshal.AsBytes(memory.Slice(slice.Start, slice.Length))
                        : Encode(channel, index, memory);
                    channel.Request(
                        new MessageHeader
                        {
                            Kind = MessageKind.PushAhead,
                            Flags = Coding,
                            Chunk = index,
                            PayloadBytes = values.Length,
                        },
                        values);
                    channel.SentAhead.Add(index);
                }

                channel.Stream.Flush();
            }
            catch (Exception error) when (error is IOException or ParameterServerException)
            {
                // The push finds out what it is, and sends everything where that can be mended.
                channel.Disconnect();
            }
        }
    }

    /// <summary>Does all of a push but its last request, which it returns. Each shard acknowledges that request.</summary>
    private Action<ShardChannel> BeginPush(StepPush push)
    {
        RowGradients[][] rows = SplitRows(push.Rows);
        PushClipping[]? clipping = DescribeClipping(push, rows);
        Encode(push);
        if (!ExchangesNorms(push)) return Request;
        double squaredNorm = PushForNorm(push.Clock, Request);
        return channel => channel.Request(new MessageHeader { Kind = MessageKind.PushNorm, Clock = push.Clock, Weight = squaredNorm });

        void Request(ShardChannel channel) => RequestPush(channel, push, rows[channel.Index], clipping?[channel.Index].ToBytes() ?? []);
    }

    private void RequestPush(ShardChannel channel, StepPush push, RowGradients[] rows, byte[] clipping)
    {
        IReadOnlyList<ParameterSlice> slices = channel.Layout.Slices;
        byte[] present = [.. slices.Select((slice, index) =>
        {
            int parameter = parameterIndex[slice.Parameter];
            if (push.Gradients[parameter].IsAbsent) return (byte)0;
            return push.SentAhead.Contains(parameter) && channel.SentAhead.Contains(index) ? ShardLayout.SentAhead : (byte)1;
        })];
        channel.SentAhead.Clear();
        bool partial = present.Any(static one => one != 1);
        if (!partial) present = [];
        byte[] following = [.. present.Select(static one => one == 1 ? one : (byte)0)];
        byte[][] encoded = encode is null
            ? []
            : [.. slices.Index().Where(slice => ShardLayout.Has(following, slice.Index)).Select(slice => channel.Encoded[slice.Index])];
        long dense = encode is null ? channel.Layout.BytesOf(following) : encoded.Sum(static values => (long)values.Length);
        long sparse = rows.Sum(
            static gradients =>
                (2L * sizeof(int)) + ((long)gradients.Ids.Length * sizeof(long)) + ((long)gradients.Gradients.Length * sizeof(float)));
        MessageFlags flags = Coding;
        if (partial) flags |= MessageFlags.Partial;
        if (push.Stop) flags |= MessageFlags.Stop;
        if (push.IsPartOfBatch) flags |= MessageFlags.PartOfBatch;
        if (clipping.Length > 0) flags |= MessageFlags.Clipped;
        channel.Request(new MessageHeader
        {
            Kind = MessageKind.Push,
            Flags = flags,
            Tables = (ushort)rows.Length,
            Clock = push.Clock,
            Chunk = push.Work is { } work ? AppliedChunks.Number(work.Epoch, work.Chunk) : -1,
            Loss = push.Loss,
            LearningRate = push.LearningRate,
            Weight = push.Weight ?? (push.IsPartOfBatch && !isSynchronous ? 1 : double.NaN),
            PayloadBytes = clipping.Length + present.Length + dense + sparse,
        });
        channel.Stream.Write(clipping);
        channel.Stream.Write(present);
        if (encode is null) WriteDense(channel, push.Gradients, following);
        foreach (byte[] values in encoded) channel.Stream.Write(values);
        foreach (RowGradients gradients in rows) channel.Stream.WriteRows(gradients.Table, gradients.Ids, gradients.Gradients);
    }

    private MessageFlags Coding => encode is null ? MessageFlags.None : MessageFlags.Encoded;

    /// <summary>Compresses the gradients of a push, but for those that were sent ahead.</summary>
    private void Encode(StepPush push)
    {
        if (encode is null) return;
        foreach (ShardChannel channel in channels)
        {
            foreach ((int index, ParameterSlice slice) in channel.Layout.Slices.Index())
            {
                int parameter = parameterIndex[slice.Parameter];
                bool isSent = push.SentAhead.Contains(parameter) && channel.Encoded.ContainsKey(index);
                if (!isSent && !push.Gradients[parameter].IsAbsent) Encode(channel, index, push.Gradients[parameter]);
            }
        }
    }

    private byte[] Encode(ShardChannel channel, int index, ParameterMemory memory)
    {
        ParameterSlice slice = channel.Layout.Slices[index];
        ReadOnlySpan<float> gradient = memory.Slice(slice.Start, slice.Length);
        ReadOnlySpan<byte> payload = encode!(parameterIndex[slice.Parameter], slice.Start, gradient).Span;
        return channel.Encoded[index] =
            [.. BitConverter.GetBytes(payload.Length), .. payload.IsEmpty ? MemoryMarshal.AsBytes(gradient) : payload];
    }

    private void WriteDense(ShardChannel channel, IReadOnlyList<ParameterMemory> values, byte[] present)
    {
        foreach ((int index, ParameterSlice slice) in channel.Layout.Slices.Index())
        {
            if (!ShardLayout.Has(present, index)) continue;
            channel.Stream.Write(MemoryMarshal.AsBytes(values[parameterIndex[slice.Parameter]].Slice(slice.Start, slice.Length)));
        }
    }

    /// <summary>The rows of each server, every id once.</summary>
    private RowGradients[][] SplitRows(IReadOnlyList<RowGradients> rows)
    {
        var split = new List<RowGradients>[channels.Length];
        for (int server = 0; server < split.Length; server++) split[server] = [];
        foreach (IGrouping<int, RowGradients> table in rows.GroupBy(static gradients => gradients.Table))
        {
            int dimension = tables[table.Key].Dimension;
            long[] ids = [.. table.SelectMany(static part => part.Ids)];
            float[] sums = [.. table.SelectMany(static part => part.Gradients)];
            int distinct = SparseRows.Combine(ids, sums, dimension);
            for (int server = 0; server < split.Length; server++)
            {
                int[] mine = [.. Enumerable.Range(0, distinct).Where(i => SparseRows.ServerOf(ids[i], channels.Length) == server)];
                if (mine.Length == 0) continue;
                var gradients = new float[mine.Length * dimension];
                for (int i = 0; i < mine.Length; i++) sums.AsSpan(mine[i] * dimension, dimension).CopyTo(gradients.AsSpan(i * dimension));
                split[server].Add(new RowGradients(table.Key, [.. mine.Select(i => ids[i])], gradients));
            }
        }

        return [.. split.Select(static gradients => gradients.ToArray())];
    }
}
