namespace Skein.ParameterServer.Shards;

/// <summary>The answer of a shard: the values of some slices, to be sent from where they live, and copies of rows of tables.</summary>
internal sealed unsafe class ParameterValues(ShardModel model, byte[] present, MessageFlags extent, float[][] rows)
{
    /// <summary>The flag that says whether these are all, some or none of the slices.</summary>
    public MessageFlags Extent => extent;

    /// <summary>The number of bytes that <see cref="WriteTo"/> writes.</summary>
    public long Bytes =>
        (Extent == MessageFlags.NotModified ? 0 : present.Length + model.Layout.BytesOf(present))
        + rows.Sum(static values => (long)values.Length * sizeof(float));

    /// <summary>The values that are not as they were in that version, -1 for all, and the rows that were asked for.</summary>
    public static ParameterValues ChangedSince(ShardModel model, long version, IReadOnlyList<(int Table, long[] Ids)> asked)
    {
        byte[] changed = model.ChangedSince(version);
        float[][] rows = [.. asked.Select(part => model.PullRows(part.Table, part.Ids))];
        if (!changed.Contains((byte)1)) return new ParameterValues(model, changed, MessageFlags.NotModified, rows);
        return changed.Contains((byte)0)
            ? new ParameterValues(model, changed, MessageFlags.Partial, rows)
            : new ParameterValues(model, [], MessageFlags.None, rows);
    }

    /// <summary>Writes which slices come, unless all do, and their values as they are by then; then the rows.</summary>
    public void WriteTo(DataConnection stream)
    {
        if (Extent != MessageFlags.NotModified)
        {
            stream.Write(present);
            foreach ((long start, int length) in model.Layout.Places(present))
            {
                stream.Write(new ReadOnlySpan<byte>(model.Parameters + start, length * sizeof(float)));
            }
        }

        foreach (float[] values in rows) stream.Write(MemoryMarshal.AsBytes(values.AsSpan()));
    }
}
