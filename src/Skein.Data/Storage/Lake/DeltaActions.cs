using System.Text.Json;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using ParquetSharp;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>Reads the actions in one file of a Delta Lake log: a commit, a part of a checkpoint, or a sidecar.</summary>
internal static class DeltaActions
{
    // The fields that a snapshot needs. Most of a checkpoint is statistics.
    private static readonly string[] Fields =
    [
        "add.path", "add.partitionValues.", "add.deletionVector.", "protocol.", "metaData.schemaString", "metaData.partitionColumns.",
        "metaData.configuration.", "sidecar.path",
    ];

    /// <summary>Passes the kind and content of each action, in the order in which they take effect.</summary>
    /// <exception cref="InvalidDataException">The file is damaged. The message is a clause without a remedy.</exception>
    public static void Read(DataFile file, Action<string, JsonElement> apply)
    {
        try
        {
            if (file.Length == 0) throw new EndOfStreamException("it is empty");
            using Stream stream = file.Open();
            // A commit's actions have no order, and one that attaches a deletion vector removes and adds the same path.
            IEnumerable<(string Kind, JsonElement Content)> actions = file.Name.EndsWith(".json", StringComparison.Ordinal)
                ? ReadCommit(stream).OrderBy(static action => action.Kind != "remove")
                : ReadCheckpoint(stream);
            foreach ((string kind, JsonElement content) in actions) apply(kind, content);
        }
        catch (Exception error) when (DownloadException.Behind(error) is { } download)
        {
            throw download;
        }
        catch (Exception error) when (error is not (UnauthorizedAccessException or OutOfMemoryException))
        {
            // The native reader's messages name C++ types.
            string cause = error.GetBaseException() is ParquetException
                ? "it is not valid Parquet"
                : error.GetBaseException().Message.Split('\n')[0].TrimEnd('.');
            throw new InvalidDataException($"the log file {file.Name} is truncated or damaged ({cause})", error);
        }
    }

    private static IEnumerable<(string Kind, JsonElement Content)> ReadCommit(Stream stream)
    {
        using var reader = new StreamReader(stream);
        while (reader.ReadLine() is { } line)
        {
            if (string.IsNullOrWhiteSpace(line)) continue;
            foreach (JsonProperty action in JsonElement.Parse(line).EnumerateObject())
            {
                if (action.Value.ValueKind != JsonValueKind.Null) yield return (action.Name, action.Value);
            }
        }
    }

    private static IEnumerable<(string Kind, JsonElement Content)> ReadCheckpoint(Stream stream)
    {
        using var reader = new ParquetSharp.Arrow.FileReader(stream, null, null, leaveOpen: true);
        using ParquetFileReader parquet = reader.ParquetReader;
        SchemaDescriptor schema = parquet.FileMetaData.Schema;
        int[] leaves = [.. Enumerable.Range(0, schema.NumColumns).Where(IsNeeded)];
        if (leaves is []) yield break;
        using IArrowArrayStream batches = reader.GetRecordBatchReader(null, leaves);
        while (true)
        {
            // The native reader is synchronous.
            using RecordBatch? batch = batches.ReadNextRecordBatchAsync().AsTask().Result;
            if (batch is null) yield break;
            foreach ((Field field, IArrowArray array) in batch.Schema.FieldsList.Zip(batch.Arrays))
            {
                foreach (string json in ArrowColumns.ToColumn(field.Name, array).Texts.ToArray().OfType<string>())
                {
                    yield return (field.Name, JsonElement.Parse(json));
                }
            }
        }

        bool IsNeeded(int leaf)
        {
            using ParquetSharp.Schema.ColumnPath path = schema.Column(leaf).Path;
            return Fields.Any(start => path.ToDotString().StartsWith(start, StringComparison.Ordinal));
        }
    }
}
