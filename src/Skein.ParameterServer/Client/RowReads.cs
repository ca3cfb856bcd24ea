using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Client;

/// <summary>Rows of tables that are asked of the servers that have them, all of a server's at once.</summary>
internal sealed class RowReads
{
    private readonly (RowPull Pull, int Dimension, ILookup<int, int> Places)[] parts;

    /// <param name="pulls">The rows, and where they are to be put.</param>
    /// <param name="tables">All tables.</param>
    /// <param name="servers">How many servers have parts of them.</param>
    /// <exception cref="ArgumentException">There is no room for as many rows as are asked for, or too much.</exception>
    public RowReads(IReadOnlyList<RowPull> pulls, IReadOnlyList<TableSpec> tables, int servers) => parts =
    [
        .. pulls.Select(pull =>
        {
            int dimension = tables[pull.Table].Dimension;
            ArgumentOutOfRangeException.ThrowIfNotEqual(pull.Rows.Length, pull.Ids.Length * dimension);
            return (pull, dimension, Enumerable.Range(0, pull.Ids.Length).ToLookup(place => SparseRows.ServerOf(pull.Ids[place], servers)));
        }),
    ];

    /// <summary>Tells whether a server has any of the rows.</summary>
    public bool HasAny(int server) => parts.Any(part => part.Places.Contains(server));

    /// <summary>The bytes of a server's rows.</summary>
    public long Bytes(int server) => parts.Sum(part => (long)part.Places[server].Count() * part.Dimension * sizeof(float));

    /// <summary>Sends a message that names the rows.</summary>
    public void Request(ShardChannel channel, MessageHeader header)
    {
        long[][] ids = [.. parts.Select(part => part.Places[channel.Index].Select(place => part.Pull.Ids[place]).ToArray())];
        header.Tables = (ushort)ids.Length;
        header.PayloadBytes = ids.Sum(static mine => (2L * sizeof(int)) + ((long)mine.Length * sizeof(long)));
        channel.Request(header);
        foreach (((RowPull pull, _, _), long[] mine) in parts.Zip(ids)) channel.Stream.WriteRows(pull.Table, mine);
    }

    /// <summary>Puts what comes behind the answer's header into its places.</summary>
    public void Receive(ShardChannel channel)
    {
        foreach ((RowPull pull, int dimension, ILookup<int, int> places) in parts)
        {
            // In one piece: a system call for each row would cost more than the rows.
            var received = new float[places[channel.Index].Count() * dimension];
            channel.Stream.Read(MemoryMarshal.AsBytes(received.AsSpan()));
            foreach ((int i, int place) in places[channel.Index].Index())
            {
                received.AsSpan(i * dimension, dimension).CopyTo(pull.Rows.AsSpan(place * dimension));
            }
        }
    }
}
