using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>Some or all rows of a file, with its columns by name, including those of <c>key=value</c> folders.</summary>
internal sealed class FileSlice
{
    private readonly NameLookup stored;
    private readonly (string Name, string? Value)[] constants;

    public FileSlice(FileReader reader, RowRange rows)
    {
        (Reader, Rows, stored) = (reader, rows, new(reader.Names));
        IEnumerable<(string Name, string? Value)> declared = reader.Lake is { } lake
            ? lake.Names.Select(name => (name, lake.Partition.GetValueOrDefault(name)))
            : reader.Folder.Split('/').Select(static folder => Array.ConvertAll(folder.Split('=', 2), Uri.UnescapeDataString))
                .Where(static pair => pair is [not "", _])
                .Select(static pair => (pair[0], pair[1] is "__HIVE_DEFAULT_PARTITION__" or "NULL" ? null : pair[1]));
        constants = [.. declared.Where(column => stored.IndexOf(column.Name) < 0)];
    }

    public FileReader Reader { get; }

    public RowRange Rows { get; }

    /// <summary>Describes the columns, with <paramref name="place"/> after the file's name.</summary>
    public FileLayout Describe(string place) => new(
        Reader.Name + place, Reader.Names, [.. constants.Select(static constant => constant.Name)], Reader.Kinds,
        [.. Reader.Names.Select((_, column) => Reader.StoresText(column)), .. constants.Select(IsAddedLater)],
        Reader.NestedColumns, Reader.IndexColumn, Reader.UnnamedFields, Reader.Notices, Reader.Lake?.Names);

    /// <summary>Reads columns, of which those that the file lacks have only missing values.</summary>
    public IEnumerable<RawBatch> Read(string[] columns, MissingValues? missing, RowRange rows)
    {
        if (rows.First >= rows.End) return [];
        var keys = new NameLookup(constants.Select(static constant => constant.Name));
        int[] own = Array.ConvertAll(columns, stored.IndexOf), needed = [.. own.Where(static at => at >= 0).Distinct().Order()];
        return Reader.Read(needed, rows).Select(batch => batch with
        {
            Columns = [.. own.Select((at, index) => at >= 0
                ? batch.Columns[Array.BinarySearch(needed, at)]
                : Cells.Constant(constants.ElementAtOrDefault(keys.IndexOf(columns[index])).Value))
                .Select(cells => missing is null ? cells : cells.Without(missing, batch.Count))],
        });
    }

    // The files that have such a column decide whether it is stored as text.
    private bool IsAddedLater((string Name, string? Value) column) => Reader.Lake?.Partition.ContainsKey(column.Name) == false;
}

/// <summary>The columns of a <see cref="FileReader"/> and its folders, for ranks that do not open the file.</summary>
internal sealed record FileLayout(
    string Name, IReadOnlyList<string> Stored, string[] Constants, IReadOnlyList<ColumnKind?>? Kinds, bool[] StoresText,
    IReadOnlyList<string> NestedColumns, string? IndexColumn, int? UnnamedFields, IReadOnlyList<Notice> Notices, string[]? Declared)
{
    /// <summary>Keeps the first of all files with the same columns.</summary>
    public static FileLayout[] Distinct(IEnumerable<FileLayout> files) => [.. files.DistinctBy(static file => (
        string.Join('\0', [.. file.Stored, .. file.Constants]), file.Kinds?.Count, string.Join(',', file.Kinds ?? []),
        string.Concat(file.StoresText)))];
}
