using Skein.Data.Storage.Lake;

namespace Skein.Data.Tables.Shares;

/// <summary>Some or all rows of a file, with its columns by name, including those of <c>key=value</c> folders.</summary>
internal sealed class FileSlice
{
    private readonly Func<string, int> findStored;
    private readonly Constant[] constants;

    public FileSlice(FileReader reader, RowRange rows)
    {
        (Reader, Rows) = (reader, rows);
        findStored = IndexNames(reader.Names);
        IEnumerable<Constant> declared = reader.Lake is { } lake ? ListDeclared(lake) : ParseFolders(reader.Folder);
        constants = [.. declared.Where(column => findStored(column.Name) < 0)];
    }

    public FileReader Reader { get; }

    public RowRange Rows { get; }

    /// <summary>The number of its rows if the file's metadata counts them, and otherwise 0. Deleted rows may lower it further.</summary>
    public long DeclaredRows =>
        Reader.KnownParts?.Sum(part => Math.Max(0, Math.Min(Rows.End, part.Line + part.Rows) - Math.Max(Rows.First, part.Line))) ?? 0;

    /// <summary>Returns the columns that <c>key=value</c> folders name.</summary>
    public static IEnumerable<string> ListFolderKeys(string folders) => ParseFolders(folders).Select(static constant => constant.Name);

    /// <summary>Describes the columns, with <paramref name="place"/> after the file's name.</summary>
    public FileLayout Describe(string place) => new(
        Reader.Name + place, Reader.Names, [.. constants.Select(static constant => constant.Name)], Reader.Kinds,
        [.. Reader.Names.Select((_, column) => Reader.StoresText(column)), .. constants.Select(static constant => constant.IsText)],
        Reader.NestedColumns, Reader.IndexColumn, Reader.UnnamedFields, Reader.IsUnquoted, Reader.Notices,
        Reader.Lake?.Columns.Select(static column => column.Name).ToArray(), Reader.ProgramStrings, Reader.DropsIndex);

    /// <summary>Reads columns, of which those that the file lacks have only missing values.</summary>
    public IEnumerable<RawBatch> Read(string[] columns, MissingValues? missing, RowRange rows)
    {
        if (rows.First >= rows.End) return [];
        Func<string, int> findConstant = IndexNames([.. constants.Select(static constant => constant.Name)]);
        int[] own = Array.ConvertAll(columns, findStored.Invoke), needed = [.. own.Where(static at => at >= 0).Distinct().Order()];
        return Reader.Read(needed, rows).Select(batch => batch with
        {
            Columns = [.. own.Select((at, index) => at >= 0
                ? batch.Columns[Array.BinarySearch(needed, at)]
                : Fill(constants.ElementAtOrDefault(findConstant(columns[index])), batch.Count))
                .Select(cells => missing is null ? cells : cells.Without(missing, batch.Count))],
        });
    }

    // For a column that was added later, the files that have it decide whether it is stored as text.
    private static IEnumerable<Constant> ListDeclared(LakeFile lake) => lake.Columns.Select(column =>
        new Constant(column.Name, Value: null, IsText: column.Type == "string" || !lake.IsPartition(column), column));

    private static IEnumerable<Constant> ParseFolders(string folders) => folders.Split('/')
        .Select(static folder => Array.ConvertAll(folder.Split('=', 2), Uri.UnescapeDataString))
        .Where(static pair => pair is [not "", _])
        .Select(static pair => new Constant(pair[0], pair[1] is "__HIVE_DEFAULT_PARTITION__" or "NULL" ? null : pair[1], IsText: false));

    private Cells Fill(Constant constant, int rows) =>
        constant.Declared is { } column ? Reader.Lake!.Fill(column, rows, Reader.Name) : Cells.Constant(constant.Value);

    // Plain files may spell a column differently, but a lake table may have both UnitPrice and unit_price.
    private Func<string, int> IndexNames(IReadOnlyList<string> names)
    {
        if (Reader.Lake is null) return new NameLookup(names).IndexOf;
        Dictionary<string, int> exact = Enumerable.Range(0, names.Count).ToDictionary(at => names[at]);
        return name => exact.GetValueOrDefault(name, -1);
    }

    private readonly record struct Constant(string Name, string? Value, bool IsText, DeltaField? Declared = null);
}

/// <summary>The columns of a <see cref="FileReader"/> and its folders, for ranks that do not open the file.</summary>
internal sealed record FileLayout(
    string Name, IReadOnlyList<string> Stored, string[] Constants, IReadOnlyList<ColumnKind?>? Kinds, bool[] StoresText,
    IReadOnlyList<string> NestedColumns, string? IndexColumn, int? UnnamedFields, bool IsUnquoted, IReadOnlyList<Notice> Notices,
    string[]? Declared, IReadOnlyList<string> ProgramStrings, bool DropsIndex)
{
    /// <summary>Keeps the first of all files with the same columns.</summary>
    public static FileLayout[] Distinct(IEnumerable<FileLayout> files) => [.. files.DistinctBy(static file => (
        string.Join('\0', [.. file.Stored, .. file.Constants]), file.Kinds?.Count, string.Join(',', file.Kinds ?? []),
        string.Concat(file.StoresText)))];
}
