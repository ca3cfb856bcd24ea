using System.Text.Json;

namespace Skein.Data.Storage.Lake;

/// <summary>The result of applying the actions of a Delta Lake log in order. Not thread-safe.</summary>
internal sealed class DeltaState(string table)
{
    /// <summary>The live files, by their paths inside the table.</summary>
    public Dictionary<string, (Dictionary<string, string?> Partition, DeletionVector? Deleted)> Files { get; } = [];

    /// <summary>The protocol's <c>minReaderVersion</c>; null before the first protocol.</summary>
    public int? ReaderVersion { get; private set; }

    public string[] ReaderFeatures { get; private set; } = [];

    /// <summary>The schema as JSON; null before the first metadata.</summary>
    public string? Schema { get; private set; }

    /// <summary>The logical names of the partition columns.</summary>
    public string[] PartitionColumns { get; private set; } = [];

    /// <summary>The column mapping mode, or null.</summary>
    public string? Mapping { get; private set; }

    public bool IsComplete => ReaderVersion is not null && Schema is not null;

    public void Apply(string kind, JsonElement action)
    {
        switch (kind)
        {
            case "add":
                Files[ReadPath(action)] = (action.ReadMap("partitionValues"), DeletionVector.Parse(action));
                break;
            case "remove":
                // The same path with another deletion vector is another file.
                string path = ReadPath(action);
                if (Files.GetValueOrDefault(path).Deleted?.Id == DeletionVector.Parse(action)?.Id) Files.Remove(path);
                break;
            case "protocol":
                ReaderVersion = action.Require("minReaderVersion").GetInt32();
                ReaderFeatures = action.Find("readerFeatures")?.Deserialize<string[]>() ?? [];
                break;
            case "metaData":
                Schema = action.Find("schemaString")?.GetString();
                PartitionColumns = action.Find("partitionColumns")?.Deserialize<string[]>() ?? [];
                Mapping = action.ReadMap("configuration").GetValueOrDefault("delta.columnMapping.mode");
                break;
        }
    }

    private string ReadPath(JsonElement action) => LakePaths.MakeRelative(table, Uri.UnescapeDataString(action.RequireText("path")));
}
