using System.Globalization;
using System.Text.Json;
using System.Text.RegularExpressions;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using ParquetSharp;

namespace Skein.Data;

/// <summary>The commits and checkpoints in a table's <c>_delta_log</c>, as Delta Lake's PROTOCOL.md describes them.</summary>
internal sealed partial class DeltaLog
{
    public const string Folder = "_delta_log";

    // The fields that a snapshot needs. Most of a checkpoint is statistics.
    private static readonly string[] Fields =
    [
        "add.path", "add.partitionValues.", "add.deletionVector.", "protocol.", "metaData.schemaString", "metaData.configuration.",
        "sidecar.path",
    ];

    private readonly string table;
    private readonly Dictionary<long, string> commits = [];
    private readonly Dictionary<long, string[]> checkpoints = [];
    private readonly Func<string, DataFile> describe;

    /// <exception cref="InvalidDataException">The log has no version.</exception>
    public DeltaLog(string table)
    {
        this.table = table;
        var listing = new FileListing($"{table}/{Folder}/");
        describe = listing.Describe;
        foreach (var files in listing.Names.Select(static name => LogFile().Match(name)).Where(static file => file.Success)
            .GroupBy(static file => (Version: Number(file.Groups["version"]), Kind: file.Groups["kind"].Value)))
        {
            // A writer may have stopped between the parts of a checkpoint.
            long parts = files.First().Groups["parts"] is { Success: true } count ? Number(count) : 1;
            if (files.Key.Kind == "") commits[files.Key.Version] = files.First().Value;
            else if (files.Count() == parts) checkpoints[files.Key.Version] = [.. files.Select(static file => file.Value)];
        }

        Latest = commits.Keys.Concat(checkpoints.Keys).Max(static version => (long?)version)
            ?? throw new InvalidDataException($"the Delta Lake table {table} has no commit in {Folder}: copy or write the table again");

        static long Number(Group digits) => long.Parse(digits.ValueSpan, CultureInfo.InvariantCulture);
    }

    public long Latest { get; }

    /// <summary>Passes the kind and content of each action that leads to a version, in the order in which they take effect.</summary>
    /// <exception cref="InvalidDataException">A file of the log is missing or damaged.</exception>
    public void Replay(long version, Action<string, JsonElement> apply)
    {
        long start = checkpoints.Keys.Where(saved => saved <= version).Append(-1).Max();
        List<string> later = [];
        ApplyAll(checkpoints.GetValueOrDefault(start, []), (kind, action) =>
        {
            // A V2 checkpoint may list its files in sidecars, which are always in this folder.
            if (kind == "sidecar") later.Add($"_sidecars/{Path.GetFileName(Uri.UnescapeDataString(action.RequireText("path")))}");
            else apply(kind, action);
        });
        for (long next = start + 1; next <= version; next++) later.Add(commits.GetValueOrDefault(next) ?? throw Needs($"{next:D20}.json"));
        ApplyAll([.. later], apply);

        void ApplyAll(string[] names, Action<string, JsonElement> take)
        {
            foreach (DataFile file in names.Select(Find).ToArray().DownloadAhead()) Apply(file, take);
        }

        DataFile Find(string name)
        {
            try
            {
                return describe(name);
            }
            catch (IOException error) when (error is FileNotFoundException or DirectoryNotFoundException)
            {
                throw Needs(name);
            }
        }

        InvalidDataException Needs(string name) =>
            new($"version {version} of the Delta Lake table {table} needs {Folder}/{name}, which is missing: restore the log");
    }

    private static void Apply(DataFile file, Action<string, JsonElement> apply)
    {
        try
        {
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
            string cause = error.GetBaseException().Message.Split('\n')[0].TrimEnd('.');
            throw new InvalidDataException($"the Delta Lake log {file.Name} is truncated or damaged ({cause}): restore it", error);
        }
    }

    private static IEnumerable<(string Kind, JsonElement Content)> ReadCommit(Stream stream)
    {
        if (stream.Length == 0) throw new EndOfStreamException("it is empty");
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

    [GeneratedRegex(
        @"^00(?<version>[0-9]{18})\.(json|(?<kind>checkpoint)\.parquet|checkpoint\.[0-9]{10}\.(?<kind>(?<parts>[0-9]{10}))\.parquet"
        + @"|checkpoint\.(?<kind>[0-9a-f-]{36})\.(json|parquet))$")]
    private static partial Regex LogFile();
}
