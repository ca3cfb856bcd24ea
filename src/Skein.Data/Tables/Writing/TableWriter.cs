using Apache.Arrow.Types;
using Skein.Core.Files;
using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Series;

namespace Skein.Data.Tables.Writing;

/// <summary>
/// Writes CSV, TSV, Parquet or JSON Lines by extension, with bounded memory. The file appears only when it is complete and on disk; after
/// an error or a crash, an existing file is unchanged. Text formats are compressed if the name ends in <c>.gz</c>.
/// </summary>
/// <remarks>
/// In a converted table, declared strings and JSON strings stay strings, except dates and vectors. Decimals of over 15 digits keep their
/// type, unless all fit int64. Times are written as <c>14:35:07</c>. In Parquet, they get their declared type, or else times of day if all
/// fit, or else durations.
/// </remarks>
internal static class TableWriter
{
    private const string Extensions = ".csv, .tsv, .parquet or .jsonl";

    /// <summary>Checks that a table can be written to <paramref name="path"/>, so that a long job can fail before it starts.</summary>
    /// <exception cref="ArgumentException">The path is a URL or a folder, or has an unknown extension.</exception>
    public static void CheckPath(string path) => WriterFor(path);

    /// <summary>Writes batches of rows as they are enumerated.</summary>
    /// <param name="path">The file.</param>
    /// <param name="columns">The names and kinds of the columns.</param>
    /// <param name="batches">Each has one column of equal length for each of <paramref name="columns"/>, of that kind.</param>
    /// <returns>The number of rows written.</returns>
    /// <exception cref="ArgumentException">
    /// The path is refused by <see cref="CheckPath"/>, or a batch does not match the columns.
    /// </exception>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public static long Write(string path, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches) =>
        Write(path, columns, batches, escaped: null);

    internal static long Write(
        string path, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches, EscapedCells? escaped)
    {
        if (columns.Count == 0) throw new ArgumentException("a table needs at least one column", nameof(columns));
        Writer write = WriterFor(path, escaped: escaped);
        long rows = 0;
        DurableFile.Write(path, file =>
        {
            using Stream? gzip = IsCompressed(path)
                ? new System.IO.Compression.GZipStream(file, System.IO.Compression.CompressionLevel.Optimal, leaveOpen: true)
                : null;
            write(gzip ?? file, columns, batches.Select(Count));
        });
        return rows;

        IReadOnlyList<Column> Count(IReadOnlyList<Column> batch)
        {
            if (batch.Count != columns.Count || batch.Where((c, at) => c.Kind != columns[at].Kind || c.Length != batch[0].Length).Any())
            {
                throw new ArgumentException("each batch needs the declared kinds of columns, all of equal length", nameof(batches));
            }

            rows += batch[0].Length;
            return batch;
        }
    }

    /// <summary>Writes a table as Skein reads it: each column as its type in <paramref name="profile"/>, and integers exactly.</summary>
    /// <returns>The number of rows written.</returns>
    internal static long Convert(Table table, TableProfile profile, string path, EscapedCells? escaped = null)
    {
        StoredType?[] stored = DeclaredTypes.Gather(table, [.. profile.Columns.Select(static column => column.Name)]);
        ColumnSpec[] columns = [.. profile.Columns.Select((column, at) => SpecOf(column, stored[at], profile.IsOverridden[at]))];
        return Write(path, columns, table.Read(columns).Select(static batch => batch.Columns), escaped);

        ColumnSpec SpecOf(ColumnProfile column, StoredType? type, bool isOverridden)
        {
            bool needsDecimal = type is { Size: > DecimalText.DoubleDigits } && type.IsDecimal() && !column.IsInteger;
            if (needsDecimal && !isOverridden) return new(column.Name, ColumnKind.Text) { Stored = type };

            // Values that were declared as strings, such as postal or diagnosis codes, keep their spelling.
            bool isDeclared = !isOverridden && profile.SkippedRows == 0 && table.Options.DecimalMark is null
                && table.IsStoredAsText(table.IndexOf(column.Name));
            if (isDeclared && column.Type is not (ColumnType.DateTime or ColumnType.Vector)) return new(column.Name, ColumnKind.Text);
            if (profile.Reading.Find(column.Name)?.HasTimes == true) return column.ToSpec() with { Stored = ChooseTimeType(column, type) };
            if (column.IsInteger && (!isOverridden || column.Type == ColumnType.Number)) return new(column.Name, ColumnKind.WholeNumber);
            return column.ToSpec() with { IsUtc = profile.Reading.Find(column.Name)?.MinOffset is not null };
        }
    }

    /// <summary>Like <see cref="CheckPath"/>, but allows a folder.</summary>
    internal static void CheckFormat(string path) => WriterFor(path, mayBeFolder: true);

    /// <summary>Returns whether the format of a file, or of a folder's parts, tells numbers from strings.</summary>
    internal static bool HasTypedValues(string path) => FileFormats.ExtensionOf(path) is not (".csv" or ".tsv");

    internal static bool IsCompressed(string path) => path.EndsWith(".gz", StringComparison.OrdinalIgnoreCase);

    private static StoredType ChooseTimeType(ColumnProfile column, StoredType? declared)
    {
        if (declared?.IsTime() == true) return declared;
        bool fitsDay = column is { Min: >= 0, Max: < SeriesTime.Day };
        return new(fitsDay ? ArrowTypeId.Time64 : ArrowTypeId.Duration);
    }

    private static Writer WriterFor(string path, bool mayBeFolder = false, EscapedCells? escaped = null)
    {
        if (Directory.Exists(LocalPath.Checked(path, "the output")) && !mayBeFolder)
        {
            throw new ArgumentException($"{path} is a folder; name a file that ends in {Extensions}");
        }

        return FileFormats.ExtensionOf(path) switch
        {
            ".csv" => (stream, columns, batches) => CsvOutput.Write(stream, ',', columns, batches, escaped),
            ".tsv" => (stream, columns, batches) => CsvOutput.Write(stream, '\t', columns, batches, escaped),
            ".jsonl" or ".ndjson" => JsonLinesOutput.Write,
            ".parquet" when !IsCompressed(path) => ParquetOutput.Write,
            _ => throw new ArgumentException($"cannot choose a format for {path}; use a name that ends in {Extensions}"),
        };
    }

    private delegate void Writer(Stream stream, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches);
}
