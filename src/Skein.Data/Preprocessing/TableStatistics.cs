namespace Skein.Data.Preprocessing;

/// <summary>
/// Collects the statistics from which encoders are fitted, in bounded memory. Each rank adds its rows of all columns, and then merges and
/// fits its share of the columns. The result depends only on the set of rows: not on their order, batches or ranks. Not thread-safe.
/// </summary>
internal sealed class TableStatistics(ReadingGroup group, ColumnProfile[] columns, bool hasFirstRules)
{
    private readonly EncoderFit[] fits = Array.ConvertAll(columns, column => EncoderFit.For(column, hasFirstRules));
    private int[] open = [.. Enumerable.Range(0, columns.Length)];

    /// <summary>The indices of the columns that this rank fits.</summary>
    public int[] Own { get; } = group.ShareOf([.. Enumerable.Range(0, columns.Length)]);

    /// <summary>Sends the rows of each column to one rank, and returns all rows of this rank's share of the columns.</summary>
    public static double[][] Transpose(ReadingGroup group, List<double>[] columns)
    {
        double[][] received = group.Exchange(Array.ConvertAll(group.Shares(columns), static own => own.SelectMany(c => c).ToArray()));
        int count = group.ShareOf(columns).Length;
        return [.. Enumerable.Range(0, count).Select(column => received
            .SelectMany(rows => rows[(rows.Length / count * column)..(rows.Length / count * (column + 1))]).ToArray())];
    }

    /// <summary>Returns the bytes of a statistic.</summary>
    public static byte[] Pack(Action<BinaryWriter> write)
    {
        using var bytes = new MemoryStream();
        using var writer = new BinaryWriter(bytes);
        write(writer);
        return bytes.ToArray();
    }

    /// <summary>Reads the messages of the other ranks, each until its end.</summary>
    public static void Unpack(ReadingGroup group, byte[][] messages, Action<BinaryReader> read)
    {
        foreach (byte[] message in messages.Where((_, rank) => rank != group.Rank))
        {
            using var reader = new BinaryReader(new MemoryStream(message));
            while (reader.BaseStream.Position < message.Length) read(reader);
        }
    }

    /// <summary>Adds the given rows of a batch that starts with the columns of the constructor.</summary>
    public void Add(IReadOnlyList<Column> batch, ReadOnlySpan<int> selected)
    {
        foreach (int column in open) fits[column].Add(batch[column], selected);
    }

    /// <summary>Ends a pass: the <see cref="Own"/> columns receive the statistics of the other ranks. Collective.</summary>
    public void Merge()
    {
        int[][] shares = group.Shares([.. Enumerable.Range(0, columns.Length)]);
        byte[][] sent = [.. shares.Select((share, rank) => rank == group.Rank ? [] : PackColumns(share.Intersect(open)))];
        Unpack(group, group.Exchange(sent), other => fits[other.ReadInt32()].Merge(other));
    }

    /// <summary>Returns whether the rows must be added and merged once more, to refine some columns. Collective.</summary>
    public bool StartSecondPass()
    {
        int[] own = Array.FindAll(Own, column => fits[column].NeedsSecondPass);
        open = group.Concat(own);
        if (open.Length == 0) return false;
        Unpack(group, group.Gather(PackColumns(own)), merged => Reset(merged.ReadInt32()).Merge(merged));
        foreach (int column in open)
        {
            EncoderFit first = fits[column];
            Reset(column).Follow(first);
        }

        return true;
    }

    /// <summary>Returns an encoder for each of the <see cref="Own"/> columns, or null for one that tells no rows apart.</summary>
    public ColumnEncoder?[] Fit(long rows, List<Notice> notices, bool keepsConstants, bool isLinear = false) =>
        Array.ConvertAll(Own, column => fits[column].Fit(rows, notices, keepsConstants, isLinear));

    private EncoderFit Reset(int column) => fits[column] = EncoderFit.For(columns[column], hasFirstRules);

    private byte[] PackColumns(IEnumerable<int> chosen) => Pack(writer =>
    {
        foreach (int column in chosen)
        {
            writer.Write(column);
            fits[column].Write(writer);
        }
    });
}
