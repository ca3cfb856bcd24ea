using System.Text.Json;

namespace Skein.Data;

/// <summary>The columns and live files of one version of a Delta Lake table. Immutable.</summary>
internal sealed class DeltaSnapshot
{
    private const int NewestReader = 3;
    private const string DeletionVectors = "deletionVectors", ColumnMapping = "columnMapping", Variants = "variantType";

    // The last three are refused only if the table makes use of them, since writers enable them by default.
    private static readonly string[] Accepted =
        ["timestampNtz", "vacuumProtocolCheck", "typeWidening", "typeWidening-preview", DeletionVectors, ColumnMapping, Variants];

    private readonly string table;
    private readonly Dictionary<string, (Dictionary<string, string?> Partition, bool HasDeletedRows)> files = [];
    private (int Reader, string[] Features)? protocol;
    private (string[] Columns, string? Feature)? metadata;

    /// <exception cref="InvalidDataException">The log is damaged, or the table needs a feature that is not supported.</exception>
    public DeltaSnapshot(string table, DeltaLog log, long version)
    {
        (this.table, Version) = (table, version);
        log.Replay(version, Apply);
        if (protocol is not var (reader, features) || metadata is not var (_, used))
        {
            throw new InvalidDataException($"the log of the Delta Lake table {table} lacks its 'protocol' or 'metaData': restore the log");
        }

        if (reader > NewestReader) throw Unsupported($"minReaderVersion {reader}");
        if (features.Except(Accepted).Append(used).OfType<string>().ToArray() is [_, ..] needed)
        {
            throw Unsupported($"the reader feature {string.Join(" and ", needed)}");
        }
    }

    public long Version { get; }

    /// <summary>Returns the live files that a path inside the table names, in natural order.</summary>
    /// <exception cref="InvalidDataException">One of them is missing, or cannot be read without a feature.</exception>
    public DataFile[] Select(FileListing listing)
    {
        string inside = listing.Place[table.Length..].TrimStart('/');
        List<DataFile> selected = [];
        foreach (string path in LocalFiles.InNaturalOrder(files.Keys))
        {
            if (path.Contains(":/", StringComparison.Ordinal) || path.Split('/', '\\').Any(static part => part is "" or ".."))
            {
                throw Unsupported($"files outside its folder, as in a shallow clone ({path})");
            }

            if (inside != "" && !$"{path}/".StartsWith($"{inside}/", StringComparison.Ordinal)) continue;
            string name = path[inside.Length..].TrimStart('/');
            if (!listing.Matches(name)) continue;
            (Dictionary<string, string?> partition, bool hasDeletedRows) = files[path];
            if (hasDeletedRows) throw Unsupported($"the reader feature {DeletionVectors}", "run REORG TABLE with APPLY (PURGE), or ");
            try
            {
                DataFile file = listing.Describe(name);
                // A table skips empty files, but no Parquet file is empty.
                if (file.Length == 0) throw Needs(path, "empty");
                // A commit may change the columns and no file.
                selected.Add(file with { Lake = new(metadata!.Value.Columns, partition), Version = $"{file.Version} {Version}" });
            }
            catch (IOException error) when (error is FileNotFoundException or DirectoryNotFoundException)
            {
                throw Needs(path, "missing", error);
            }
        }

        return [.. selected];
    }

    private static JsonElement? Optional(JsonElement action, string name) =>
        action.TryGetProperty(name, out JsonElement value) && value.ValueKind != JsonValueKind.Null ? value : null;

    // A checkpoint's maps arrive as lists of pairs.
    private static Dictionary<string, string?> MapOf(JsonElement action, string name) => (Optional(action, name) switch
    {
        { ValueKind: JsonValueKind.Array } pairs =>
            pairs.EnumerateArray().Select(static pair => (pair.GetProperty("key").GetString()!, pair.GetProperty("value").GetString())),
        { } map => map.EnumerateObject().Select(static pair => (pair.Name, pair.Value.GetString())),
        null => [],
    }).ToDictionary(StringComparer.OrdinalIgnoreCase);

    private static string PathOf(JsonElement action) => Uri.UnescapeDataString(action.GetProperty("path").GetString()!);

    private void Apply(string kind, JsonElement action)
    {
        switch (kind)
        {
            case "add":
                files[PathOf(action)] = (MapOf(action, "partitionValues"), Optional(action, "deletionVector") is not null);
                break;
            case "remove":
                files.Remove(PathOf(action));
                break;
            case "protocol":
                protocol = (
                    action.GetProperty("minReaderVersion").GetInt32(), Optional(action, "readerFeatures")?.Deserialize<string[]>() ?? []);
                break;
            case "metaData":
                string schema = action.GetProperty("schemaString").GetString()!;
                JsonElement[] fields = [.. JsonElement.Parse(schema).GetProperty("fields").EnumerateArray()];
                metadata = (
                    [.. fields.Select(static field => field.GetProperty("name").GetString()!.Trim())
                        .Where(static name => !ArrowColumns.IsIndex(name))],
                    MapOf(action, "configuration").GetValueOrDefault("delta.columnMapping.mode") is not (null or "none") ? ColumnMapping
                    : fields.Any(static field => field.GetProperty("type").ToString() == "variant") ? Variants
                    : null);
                break;
        }
    }

    private InvalidDataException Needs(string path, string state, Exception? cause = null) =>
        new($"version {Version} of the Delta Lake table {table} needs {path}, which is {state}: restore the file", cause);

    private InvalidDataException Unsupported(string feature, string remedy = "") => new(
        $"the Delta Lake table {table} needs {feature}, which Skein does not support: {remedy}export its rows as plain Parquet");
}

/// <summary>The declared columns of a file's table. One that the file does not store has its partition's value, or is missing.</summary>
internal sealed record LakeColumns(string[] Names, IReadOnlyDictionary<string, string?> Partition);
