using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Shards;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Client;

/// <content>
/// What servers have besides the parameters, for one worker that saves the training or lets it go on. It travels in pieces, so that neither
/// side needs memory for more than one. While other workers push, pieces may be of different steps.
/// </content>
internal sealed partial class ParameterServerClient
{
    /// <summary>Reads one of the server optimizer's state vectors for the dense parameters.</summary>
    /// <param name="vector">
    /// The zero-based index of the state vector: momentum, or Adam's first moment, second moment and maximum second moment.
    /// </param>
    /// <param name="destination">One memory per parameter.</param>
    /// <returns>How many updates each parameter has seen.</returns>
    /// <exception cref="ParameterServerException">The optimizer has no such vector.</exception>
    public long[] PullState(int vector, IReadOnlyList<ParameterMemory> destination)
    {
        var updates = new long[destination.Count];
        foreach ((ShardChannel channel, int parameter, MessageHeader piece, long start, int length) in Pieces(vector))
        {
            byte[] state = Ask(channel, piece with { Kind = MessageKind.PullState }, []);
            if (state.Length != sizeof(long) + (length * sizeof(float)))
            {
                throw new InvalidDataException($"server shard {channel.Index} sent {state.Length} bytes of state for {length} values");
            }

            updates[parameter] = Math.Max(updates[parameter], BitConverter.ToInt64(state));
            MemoryMarshal.Cast<byte, float>(state.AsSpan(sizeof(long))).CopyTo(destination[parameter].Slice(start, length));
        }

        return updates;
    }

    /// <summary>Overwrites one of the server optimizer's state vectors. Call it only while no worker is pushing.</summary>
    /// <param name="vector">The zero-based index of the state vector.</param>
    /// <param name="values">One memory per parameter.</param>
    /// <param name="updates">How many updates each parameter has seen.</param>
    /// <exception cref="ParameterServerException">The optimizer has no such vector.</exception>
    public void PushState(int vector, IReadOnlyList<ParameterMemory> values, IReadOnlyList<long> updates)
    {
        foreach ((ShardChannel channel, int parameter, MessageHeader piece, long start, int length) in Pieces(vector))
        {
            Ask(
                channel, piece with { Kind = MessageKind.PushState },
                [.. BitConverter.GetBytes(updates[parameter]), .. MemoryMarshal.AsBytes(values[parameter].Slice(start, length))]);
        }
    }

    /// <summary>Sets per-parameter learning-rate factors and weight decays, effective from the next push.</summary>
    /// <param name="rules">One for each parameter.</param>
    /// <exception cref="ParameterServerException">A number is out of its range.</exception>
    public void SetRules(IReadOnlyList<ParameterRule> rules)
    {
        foreach (ShardChannel channel in channels)
        {
            ParameterRule[] own = [.. channel.Layout.Slices.Select(slice => rules[parameterIndex[slice.Parameter]])];
            Ask(channel, new MessageHeader { Kind = MessageKind.SetRules }, [.. MemoryMarshal.AsBytes<ParameterRule>(own)]);
        }
    }

    /// <summary>Reads, in chunks, all rows of a table that have ever been updated.</summary>
    /// <param name="table">The table's index in the list passed to Open.</param>
    /// <param name="stateVectors">How many vectors the servers' optimizer has for each row.</param>
    public IEnumerable<UpdatedRows> PullUpdatedRows(int table, int stateVectors)
    {
        int rowLength = tables[table].Dimension * (1 + stateVectors);
        foreach (ShardChannel channel in channels)
        {
            for (long from = 0; ;)
            {
                var piece = new MessageHeader { Kind = MessageKind.PullState, Tables = (ushort)table, Chunk = -1, Version = from };
                var rows = UpdatedRows.Parse(Ask(channel, piece, []), rowLength);
                if (rows.Ids.Length == 0) break;
                from += rows.Ids.Length;
                yield return rows;
            }
        }
    }

    /// <summary>Overwrites rows of a table on the servers that hold them. Call it only while no worker is pushing.</summary>
    /// <param name="table">The table's index in the list passed to Open.</param>
    /// <param name="rows">With as many vectors of state as the servers' optimizer has; in all at most a million values.</param>
    /// <exception cref="ParameterServerException">The rows do not match the table.</exception>
    public void PushUpdatedRows(int table, UpdatedRows rows)
    {
        if (rows.Ids.Length == 0) return;
        int length = rows.Values.Length / rows.Ids.Length;
        foreach (IGrouping<int, int> server in Enumerable.Range(0, rows.Ids.Length)
            .GroupBy(row => SparseRows.ServerOf(rows.Ids[row], channels.Length)))
        {
            var own = new UpdatedRows(
                [.. server.Select(row => rows.Ids[row])], [.. server.Select(row => rows.Updates[row])],
                [.. server.SelectMany(row => rows.Values.AsSpan(row * length, length).ToArray())]);
            Ask(
                channels[server.Key], new MessageHeader { Kind = MessageKind.PushState, Tables = (ushort)table, Chunk = -1 },
                own.ToBytes());
        }
    }

    /// <summary>Returns a client that reads the state of a failed job. This one's streams may be in the middle of a message.</summary>
    internal ParameterServerClient ReconnectAfterFailure() =>
        new(coordinator, parameters, tables, [.. channels.Select(static channel => channel.CopyAfterFailure())], Placement, encode: null);

    private IEnumerable<(ShardChannel Channel, int Parameter, MessageHeader Piece, long Start, int Length)> Pieces(int vector)
    {
        foreach (ShardChannel channel in channels)
        {
            foreach ((int index, ParameterSlice slice) in channel.Layout.Slices.Index())
            {
                for (int from = 0; from < slice.Length; from += ShardModel.StatePiece)
                {
                    yield return (
                        channel, parameterIndex[slice.Parameter],
                        new MessageHeader { Tables = (ushort)vector, Chunk = index, Version = from },
                        slice.Start + from, Math.Min(ShardModel.StatePiece, slice.Length - from));
                }
            }
        }
    }

    /// <summary>Asks one shard, and returns what comes with its answer.</summary>
    private byte[] Ask(ShardChannel asked, MessageHeader request, byte[] payload)
    {
        byte[] content = [];
        request.PayloadBytes = payload.Length;
        ForAll(
            channel => channel.Request(request, payload),
            channel =>
            {
                MessageHeader answer = channel.Receive(MessageKind.State, MessageKind.Acknowledged);
                content = channel.Stream.ReadPayload(answer, ShardConnection.MaximumStateBytes);
            },
            skip: channel => channel != asked);
        return content;
    }
}
