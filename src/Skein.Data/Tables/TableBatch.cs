using Skein.Data.Tables;

namespace Skein.Data;

/// <summary>Consecutive rows of one file of a <see cref="Table"/>. Immutable, and valid after the next batch has been read.</summary>
public sealed class TableBatch
{
    private readonly RowPlaces places;

    internal TableBatch(Column[] columns, int rowCount, RowPlaces places, int skippedRows) =>
        (Columns, RowCount, this.places, SkippedRows) = (columns, rowCount, places, skippedRows);

    /// <summary>The requested columns, in the order and with the names of the request.</summary>
    public IReadOnlyList<Column> Columns { get; }

    /// <summary>The number of rows. It depends on the file format, and is 0 only if all of the batch's rows were skipped.</summary>
    public int RowCount { get; }

    /// <summary>The number of rows that <see cref="TableOptions.SkipBadRows"/> removed from this batch.</summary>
    public int SkippedRows { get; }

    /// <summary>The first word, such as NA, that was read as missing in the last column if that is text; otherwise null.</summary>
    internal string? MissingWord { get; init; }

    internal RowPlaces Places => places;

    /// <summary>The entry of <see cref="Table.Files"/> that holds the rows.</summary>
    internal string File => places.File;

    /// <summary>The column at <paramref name="index"/> in the request.</summary>
    public Column this[int index] => Columns[index];

    /// <summary>Describes where a row is stored, for error messages: "claims.csv, line 17" or "part-3.parquet, row 12".</summary>
    public string Locate(int row) => places.Describe(row);

    /// <summary>Returns the same rows with other columns.</summary>
    internal TableBatch With(Column[] columns) => new(columns, RowCount, places, SkippedRows) { MissingWord = MissingWord };

    /// <summary>Returns some of the rows. The others count as skipped.</summary>
    internal TableBatch Take(int[] rows) =>
        new([.. Columns.Select(column => column.Take(rows))], rows.Length, places.Take(rows), SkippedRows + RowCount - rows.Length);

    /// <summary>Returns where some of the rows are stored.</summary>
    internal RowPlaces PlacesOf(int[] rows) => places.Take(rows);
}
