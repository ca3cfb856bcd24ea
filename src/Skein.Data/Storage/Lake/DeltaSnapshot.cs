using System.Text.Json;

namespace Skein.Data;

/// <summary>The columns and live files of one version of a Delta Lake table. Immutable.</summary>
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
    private readonly Dictionary<string, (Dictionary<string, string?> Partition, DeletionVector? Deleted)> files = [];
    private readonly DeltaField[] columns;
    private (int Reader, string[] Features)? protocol;
    private (string? Schema, string? Mapping) metadata;

    /// <exception cref="InvalidDataException">The log is damaged, or the table needs a feature that is not supported.</exception>
    public DeltaSnapshot(string table, DeltaLog log, long version)
    {
        (this.table, Version) = (table, version);
        log.Replay(version, Apply);
        if (protocol is not var (reader, features) || metadata.Schema is null)
        {
            throw new InvalidDataException($"the log of the Delta Lake table {table} lacks its 'protocol' or 'metaData': restore the log");
        }

        if (reader > NewestReader) throw Unsupported($"minReaderVersion {reader}");
        string[] needed = [.. features.Except(Accepted)];
        if (needed.Length > 0) throw Unsupported($"the reader feature {string.Join(" and ", needed)}");
        bool allowsMapping = reader == 2 || features.Contains(ColumnMapping);
        string? mapping = allowsMapping ? metadata.Mapping?.ToLowerInvariant() : null;
        columns = ChooseColumns(ParseSchema(metadata.Schema, mapping ?? "none"));
    }

    public long Version { get; }

    /// <summary>The decisions about the table's columns.</summary>
    public List<Notice> Notices { get; } = [];

    /// <summary>Returns the live files that a path inside the table names, in natural order.</summary>
    /// <exception cref="InvalidDataException">One of them is missing, or lies outside the table.</exception>
    public DataFile[] Select(FileListing listing)
    {
        string inside = listing.Place[table.Length..].TrimStart('/');
        FileListing root = inside == "" ? listing : new($"{table}/");
        List<DataFile> selected = [];
        foreach (string path in LocalFiles.InNaturalOrder(files.Keys))
        {
            CheckInside(path);
            if (inside != "" && !$"{path}/".StartsWith($"{inside}/", StringComparison.Ordinal)) continue;
            string name = path[inside.Length..].TrimStart('/');
            if (!listing.Matches(name)) continue;
            (Dictionary<string, string?> partition, DeletionVector? deleted) = files[path];
            if (deleted?.Path is not null)
            {
                string vector = MakeRelative(deleted.Path);
                CheckInside(vector);
                deleted = deleted with { File = Describe(root, vector, vector) };
            }

            DataFile file = Describe(listing, name, path);
            // A commit may change the columns or the deleted rows, and no file.
            selected.Add(file with { Lake = new(columns, partition, deleted), Version = $"{file.Version} {Version}{deleted?.Id}" });
        }

        return [.. selected];
    }

    private DeltaField[] ParseSchema(string schema, string mapping)
    {
        if (mapping is not ("none" or "name" or "id")) throw Unsupported($"the {ColumnMapping} mode '{mapping}'");
        try
        {
            return DeltaField.ParseStruct(JsonElement.Parse(schema), mapping);
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or InvalidDataException)
        {
            throw new InvalidDataException(
                $"the schema of the Delta Lake table {table} is damaged ({error.Message.TrimEnd('.')}): restore the log", error);
        }
    }

    private DeltaField[] ChooseColumns(DeltaField[] all)
    {
        if (all.Any(static column => column.Type == "variant")) throw Unsupported($"the reader feature {Variants}");
        DeltaField[] kept = Array.FindAll(all, static column => !IsRowNumber(column));
        if (kept.Length < all.Length) Notices.Add(NoticeCode.UnusedColumn, $"left out the pandas index of {table}");
        string[] names = Csv.NameLookup.MakeUnique(Array.ConvertAll(kept, static column => column.Name.Trim()), table, Notices);
        return [.. kept.Select((column, at) => column with { Name = names[at] })];

        static bool IsRowNumber(DeltaField column) =>
            ArrowColumns.IsIndex(column.Name) && column.Type is "long" or "integer" or "short" or "byte";
    }

    private void Apply(string kind, JsonElement action)
    {
        switch (kind)
        {
            case "add":
                files[ReadPath(action)] = (action.ReadMap("partitionValues"), DeletionVector.Parse(action));
                break;
            case "remove":
                // The same path with another deletion vector is another file.
                string path = ReadPath(action);
                if (files.GetValueOrDefault(path).Deleted?.Id == DeletionVector.Parse(action)?.Id) files.Remove(path);
                break;
            case "protocol":
                protocol = (action.Require("minReaderVersion").GetInt32(), action.Find("readerFeatures")?.Deserialize<string[]>() ?? []);
                break;
            case "metaData":
                metadata.Schema = action.Find("schemaString")?.GetString();
                metadata.Mapping = action.ReadMap("configuration").GetValueOrDefault("delta.columnMapping.mode");
                break;
        }
    }

    private string ReadPath(JsonElement action) => MakeRelative(Uri.UnescapeDataString(action.RequireText("path")));

    /// <summary>Shortens an absolute path or URL that leads into the table.</summary>
    private string MakeRelative(string path)
    {
        if (path.StartsWith("file:/", StringComparison.Ordinal)) path = $"/{path["file:".Length..].TrimStart('/')}";
        // A URI has a slash before a Windows drive too.
        string folder = path.StartsWith('/') ? $"/{table.TrimStart('/')}/" : $"{table}/";
        return path.StartsWith(folder, StringComparison.Ordinal) ? path[folder.Length..] : path;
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
            DataFile file = listing.Describe(name);
            // A table skips empty files, but no Parquet file is empty.
            if (file.Length == 0) throw Needs(path, "empty");
            return file;
        }
        catch (IOException error) when (error is FileNotFoundException or DirectoryNotFoundException)
        {
            throw Needs(path, "missing", error);
        }
    }

    private InvalidDataException Needs(string path, string state, Exception? cause = null) =>
        new($"version {Version} of the Delta Lake table {table} needs {path}, which is {state}: restore the file", cause);

    private InvalidDataException Unsupported(string feature) =>
        new($"the Delta Lake table {table} needs {feature}, which Skein does not support: export its rows as plain Parquet");
}
