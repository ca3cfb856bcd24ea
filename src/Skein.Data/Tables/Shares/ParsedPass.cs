namespace Skein.Data.Tables.Shares;

/// <summary>Some columns of all rows of a slice, as <see cref="ParsedColumns"/> keeps them.</summary>
/// <remarks>
/// A column of long texts is given up as soon as it shows itself. It would take twice its size in the file, and parsing it again costs
/// little beside any use of its characters. Often it is ignored, and only read once to see whether it names groups of rows.
/// </remarks>
internal sealed class ParsedPass(string[] columns)
{
    private const int LongCellBytes = 2 << 10, SmallColumnBytes = 1 << 20;

    private static readonly Cells Nothing = new(Column.FromNumbers("", []), null, null!);

    private readonly long[] packedBytes = new long[columns.Length];
    private readonly bool[] isLong = new bool[columns.Length];
    private long rows;

    /// <summary>The columns that are read.</summary>
    public string[] Columns => columns;

    /// <summary>Those that the <see cref="Batches"/> have for all rows.</summary>
    public IEnumerable<string> KeptColumns => columns.Where((_, at) => !isLong[at]);

    /// <summary>A batch with an offset has its cells and line numbers in the spill file.</summary>
    public List<(RawBatch Batch, long? Offset)> Batches { get; } = [];

    /// <summary>The parser or time zone of each spilled column.</summary>
    public Cells?[] Notations { get; } = new Cells?[columns.Length];

    public bool IsLong(int column) => isLong[column];

    /// <summary>Packs the next batch, apart from its long columns.</summary>
    public RawBatch Pack(RawBatch raw, CellPacker packer)
    {
        rows += raw.Count;
        Cells[] cells = [.. raw.Columns];
        for (int at = 0; at < cells.Length; at++)
        {
            if (isLong[at]) continue;
            cells[at] = packer.Pack(cells[at], raw.Count);
            packedBytes[at] += cells[at].Packed?.Bytes.Length ?? 0;
            isLong[at] = packedBytes[at] > Math.Max(SmallColumnBytes, LongCellBytes * rows);
        }

        return raw with { Columns = cells };
    }

    /// <summary>Returns the part of a packed batch that is to be kept.</summary>
    public RawBatch WithoutLongColumns(RawBatch batch) =>
        isLong.Contains(true) ? batch with { Columns = [.. batch.Columns.Select((cells, at) => isLong[at] ? Nothing : cells)] } : batch;
}
