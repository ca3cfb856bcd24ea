using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>Columns in memory.</summary>
internal sealed class MemoryReader : FileReader
{
    private readonly Column[] all;

    public MemoryReader(IReadOnlyList<Column> columns, TableOptions options) : base("the table", options)
    {
        all = [.. columns];
        if (all.DistinctBy(static column => column.Length).Count() != 1)
        {
            throw new ArgumentException("a table needs one or more columns of equal length", nameof(columns));
        }

        Names = [.. all.Select(static column => column.Name)];
    }

    public override FileSurvey Survey(ByteRange bytes, RowRange? start) => new(bytes.Scale(all[0].Length).To);

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range)
    {
        for ((int start, int end) = range.Within(1, all[0].Length); start < end; start += BatchRows)
        {
            int count = Math.Min(BatchRows, end - start);
            yield return new([.. columns.Select(at => CellsOf(at, all[at].Slice(start, count)))], count, new(Name, "row", start + 1));
        }
    }
}
