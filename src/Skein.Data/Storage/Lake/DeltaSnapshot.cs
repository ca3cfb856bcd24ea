using System.Text.Json;
using Apache.Arrow;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>The columns and live files of one version of a Delta Lake table. Thread-safe.</summary>
/// <remarks>
/// A column that was added later is missing in the older rows. Partition columns have their declared types, except that <c>Table.Open</c>
/// and some stored models infer them from the values. For an empty table or partition, <c>skein predict</c> writes an empty table, and
/// training and evaluation refuse the data.
/// </remarks>
internal sealed class DeltaSnapshot
{
    private const int NewestReader = 3;
    private const string ColumnMapping = "columnMapping", Variants = "variantType";

    // Variants are refused only if a column is one, since writers enable them by default.
    private static readonly string[] Accepted =
    [
        "timestampNtz", "vacuumProtocolCheck", "typeWidening", "typeWidening-preview", "deletionVectors", "v2Checkpoint", ColumnMapping,
        Variants, "variantType-preview", "variantShredding", "variantShredding-preview",
    ];

    private readonly string table;
    private readonly DeltaState state;
    private readonly DeltaField[] columns;
    private readonly LakeObjects? objects;

    /// <exception cref="InvalidDataException">The log is damaged, or the table needs a feature that is not supported.</exception>
    public DeltaSnapshot(string table, DeltaLog log, long version)
    {
        (this.table, Version) = (table, version);
        state = log.Replay(version, Notices);
        if (!state.IsComplete)
        {
            throw new InvalidDataException($"the log of the Delta Lake table {table} lacks its 'protocol' or 'metaData': restore the log");
        }

        if (state.ReaderVersion > NewestReader) throw Unsupported($"minReaderVersion {state.ReaderVersion}");
        string[] needed = [.. state.ReaderFeatures.Except(Accepted)];
        if (needed.Length > 0) throw Unsupported($"the reader feature {string.Join(" and ", needed)}");
        bool allowsMapping = state.ReaderVersion == 2 || state.ReaderFeatures.Contains(ColumnMapping);
        string? mapping = allowsMapping ? state.Mapping?.ToLowerInvariant() : null;
        columns = ChooseColumns([.. ParseSchema(state.Schema!, mapping ?? "none").Select(MarkPartition)]);
        if (ObjectStore.Of(table) is { } store) objects = new(store, table);
    }

    public long Version { get; }

    /// <summary>Whether any file is live.</summary>
    public bool HasFiles => state.Files.Count > 0;

    /// <summary>The decisions about the table's log and columns.</summary>
    public List<Notice> Notices { get; } = [];

    /// <summary>Returns the live files that a path inside the table names, in natural order.</summary>
    /// <exception cref="InvalidDataException">One of them is missing, or lies outside the table.</exception>
    public DataFile[] Select(FileListing listing)
    {
        string inside = listing.Place[table.Length..].TrimStart('/');
        FileListing root = inside == "" ? listing : new($"{table}/");
        foreach (string path in state.Files.Keys) CheckInside(path);
        string[] paths = LocalFiles.InNaturalOrder(state.Files.Keys.Where(IsNamed));
        objects?.List(paths.Concat(paths.Select(FindVector).OfType<string>()));
        return [.. paths.Select(DescribeLive)];

        string NameOf(string path) => path[inside.Length..].TrimStart('/');

        bool IsNamed(string path) =>
            (inside == "" || $"{path}/".StartsWith($"{inside}/", StringComparison.Ordinal)) && listing.Matches(NameOf(path));

        DataFile DescribeLive(string path)
        {
            (Dictionary<string, string?> partition, DeletionVector? deleted) = state.Files[path];
            if (FindVector(path) is { } vector) deleted = deleted! with { File = Describe(root, vector, vector) };
            DataFile file = Describe(listing, NameOf(path), path);
            // A commit may change the columns or the deleted rows, and no file.
            return file with { Lake = new(columns, partition, deleted), Version = $"{file.Version} {Version}{deleted?.Id}" };
        }
    }

    /// <summary>Returns a Parquet file in memory that has the table's columns and no rows.</summary>
    /// <exception cref="InvalidDataException">The table has no columns.</exception>
    public DataFile CreateEmptyFile(string name)
    {
        if (columns is []) throw new InvalidDataException($"the Delta Lake table {table} has neither rows nor columns");
        var schema = new Schema(columns.Select(static column => new Field(column.Name, DeltaTypes.ToArrow(column.Type), true)), null);
        using var content = new MemoryStream();
        using var writer = new ParquetSharp.Arrow.FileWriter(content, schema, leaveOpen: true);
        writer.Close();
        byte[] bytes = content.ToArray();
        DeltaField[] stored = [.. columns.Select(static column => new DeltaField(column.Name, column.Name, column.Type, Members: null))];
        return new(name, bytes.Length, () => new MemoryStream(bytes, writable: false))
        {
            Lake = new(stored, new Dictionary<string, string?>(), Deleted: null),
            Version = $"empty {Version}",
        };
    }

    private DeltaField[] ParseSchema(string schema, string mapping)
    {
        if (mapping is not ("none" or "name" or "id")) throw Unsupported($"the {ColumnMapping} mode '{mapping}'");
        try
        {
            return DeltaField.ParseStruct(JsonElement.Parse(schema), mapping);
        }
        catch (NotSupportedException change)
        {
            throw Unsupported(change.Message);
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or InvalidDataException)
        {
            throw new InvalidDataException(
                $"the schema of the Delta Lake table {table} is damaged ({error.Message.TrimEnd('.')}): restore the log", error);
        }
    }

    private DeltaField MarkPartition(DeltaField column) =>
        column with { IsPartition = state.PartitionColumns.Contains(column.Name, StringComparer.OrdinalIgnoreCase) };

    private DeltaField[] ChooseColumns(DeltaField[] all)
    {
        if (all.Any(static column => column.Type == "variant")) throw Unsupported($"the reader feature {Variants}");
        DeltaField[] kept = [.. all.Where(static column => !IsRowNumber(column))];
        string[] names = NameLookup.MakeUnique([.. kept.Select(static column => column.Name.Trim())], table, Notices);
        return [.. kept.Select((column, at) => column with { Name = names[at] })];

        static bool IsRowNumber(DeltaField column) => ArrowColumns.IsIndex(column.Name) && DeltaTypes.IsInteger(column.Type);
    }

    /// <summary>Returns the path of the file that holds a live file's deletion vector, or null.</summary>
    private string? FindVector(string path)
    {
        if (state.Files[path].Deleted?.Path is not { } written) return null;
        string vector = LakePaths.MakeRelative(table, written);
        CheckInside(vector);
        return vector;
    }

    private void CheckInside(string path)
    {
        if (path.Contains(":/", StringComparison.Ordinal) || path.Split('/', '\\').Any(static part => part is "" or ".."))
        {
            throw Unsupported($"files outside its folder, as in a shallow clone ({path})");
        }
    }

    private DataFile Describe(FileListing listing, string name, string path)
    {
        try
        {
            DataFile? file = objects is null ? listing.Describe(name) : objects.Find(path, FileListing.FolderOf(name));
            if (file is null) throw Needs(path, "missing");
            // A table skips empty files, but no Parquet file is empty.
            if (file.Length == 0) throw Needs(path, "empty");
            return file;
        }
        catch (IOException error) when (error is FileNotFoundException or DirectoryNotFoundException)
        {
            throw Needs(path, "missing", error);
        }
    }

    private InvalidDataException Needs(string path, string problem, Exception? cause = null) =>
        new($"version {Version} of the Delta Lake table {table} needs {path}, which is {problem}: restore the file", cause);

    private InvalidDataException Unsupported(string feature) =>
        new($"the Delta Lake table {table} needs {feature}, which Skein does not support: export its rows as plain Parquet");
}
