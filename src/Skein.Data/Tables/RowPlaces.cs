namespace Skein.Data.Tables;

/// <summary>
/// A run of rows that can be read without reading the rows before it: a Parquet row group, an Arrow record batch or about 256 KiB of an
/// uncompressed text file. A file that can only be read from its start is one part. Valid in any process that opens the same files.
/// </summary>
/// <param name="File">The index in <see cref="Table.Files"/>.</param>
/// <param name="Position">The row group, record batch or byte offset.</param>
/// <param name="Line">The line or row number at <paramref name="Position"/>, for error messages.</param>
/// <param name="Rows">The number of rows, without skipped ones.</param>
internal readonly record struct TablePart(int File, long Position, long Line, long Rows);

/// <summary>The line or row numbers of a batch's rows: those in <paramref name="Numbers"/>, or consecutive from the first.</summary>
internal sealed record RowPlaces(string File, string Unit, long First, long[]? Numbers = null)
{
    /// <summary>The part of the file that holds the rows; the default if the file can only be read from its start.</summary>
    public TablePart Part { get; init; }

    public long NumberOf(int row) => Numbers?[row] ?? First + row;

    public string Describe(int row) => $"{File}, {Unit} {NumberOf(row)}";

    public RowPlaces Take(int[] rows) => this with { Numbers = Array.ConvertAll(rows, NumberOf) };
}
