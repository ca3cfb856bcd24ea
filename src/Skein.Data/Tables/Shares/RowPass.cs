using System.Text;

namespace Skein.Data.Tables.Shares;

/// <summary>The two halves of a pass over a divided table: each rank reads its rows, and then all merge their statistics.</summary>
internal static class RowPass
{
    /// <summary>Reads columns of this rank's rows. Collective: if any rank finds a bad row, all throw its error.</summary>
    /// <param name="share">This rank's rows.</param>
    /// <param name="columns">The indices of the columns.</param>
    /// <param name="add">Takes each batch, and makes no collective call.</param>
    public static void Read(Table share, int[] columns, Action<RawBatch> add) => share.Group.Together(() =>
    {
        foreach (RawBatch batch in share.ReadRaw(columns)) add(batch);
    });

    /// <summary>Like the other overload, but converts the columns, and ends as soon as no more rows are needed.</summary>
    public static void Read(Table share, ColumnSpec[] columns, Action<TableBatch> add, Func<bool> isComplete) => share.Group.Together(() =>
    {
        foreach (TableBatch batch in share.Read(columns))
        {
            add(batch);
            if (isComplete()) break;
        }
    });

    /// <summary>
    /// Returns the statistics of all ranks' rows, which are equal on every rank. Collective. Each rank merges some of them and passes the
    /// results on, so that none receives everything from everyone.
    /// </summary>
    /// <param name="share">This rank's rows.</param>
    /// <param name="own">Their statistics. One that is not <see cref="IMergeable"/> is returned as it is.</param>
    /// <param name="createEmpty">Returns the same statistics without any rows.</param>
    public static T[] Merge<T>(Table share, T[] own, Func<T[]> createEmpty)
    {
        ReadingGroup group = share.Group;
        if (group.Size == 1 || !own.OfType<IMergeable>().Any()) return own;
        T[] merged = createEmpty();
        IMergeable[][] parts = group.Shares(own.OfType<IMergeable>().ToArray());
        IMergeable[][] totals = group.Shares(merged.OfType<IMergeable>().ToArray());

        byte[][] received = group.Exchange(Array.ConvertAll(parts, Pack));
        foreach (byte[] message in received) Unpack(message, totals[group.Rank]);

        byte[][] results = group.Gather(Pack(totals[group.Rank]));
        for (int rank = 0; rank < group.Size; rank++)
        {
            if (rank != group.Rank) Unpack(results[rank], totals[rank]);
        }

        return [.. merged.Select((statistic, at) => statistic is IMergeable ? statistic : own[at])];
    }

    public static byte[] Pack(params IMergeable[] statistics)
    {
        using var message = new MemoryStream();
        // Unlike the default encoding, this one accepts an example that was shortened inside a surrogate pair.
        using var writer = new BinaryWriter(message, Encoding.UTF8);
        foreach (IMergeable statistic in statistics) statistic.Write(writer);
        return message.ToArray();
    }

    private static void Unpack(byte[] message, IMergeable[] statistics)
    {
        using var reader = new BinaryReader(new MemoryStream(message));
        foreach (IMergeable statistic in statistics) statistic.Merge(reader);
    }
}
