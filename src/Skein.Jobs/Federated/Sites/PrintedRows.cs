using Skein.Data;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Schemas;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Distinct rows with a short hash of every input, by which a row is recognized after some cells have changed.</summary>
/// <param name="Columns">The names of the inputs.</param>
/// <param name="Rows">The rows.</param>
internal sealed record PrintedRows(string[] Columns, RowPrint[] Rows)
{
    public static PrintedRows Of(SchemaRows table)
    {
        string[] columns = [.. table.Schema.Inputs.Select(static input => input.Name)];
        IEnumerable<RowPrint> rows = Enumerable.Range(0, table.Targets.Length).Select(row => Print(table, row));
        return new(columns, [.. rows.DistinctBy(static row => row.Key)]);
    }

    public PrintedRows Filter(Func<RowPrint, bool> keeps) => this with { Rows = [.. Rows.Where(keeps)] };

    private static RowPrint Print(SchemaRows table, int row)
    {
        long key = RowHashes.HashCells(table.OriginalInputs, row);
        long blankedKey = table.Withheld is [] ? key : RowHashes.HashCells(table.Inputs, row);
        return new(key, blankedKey, Array.ConvertAll(table.OriginalInputs, HashCell));

        ushort HashCell(Column column) => unchecked((ushort)CellKeys.Hash(column, row));
    }
}

/// <summary>One of the <see cref="PrintedRows"/>.</summary>
/// <param name="Key">The row's key among the <see cref="RowHashes"/>.</param>
/// <param name="BlankedKey">Its key without the withheld cells.</param>
/// <param name="Cells">The hash of each cell.</param>
internal sealed record RowPrint(long Key, long BlankedKey, ushort[] Cells)
{
    public long[] ListKeys() => [Key, BlankedKey];

    public bool IsAmong(HashSet<long> keys) => keys.Contains(Key) || keys.Contains(BlankedKey);
}
