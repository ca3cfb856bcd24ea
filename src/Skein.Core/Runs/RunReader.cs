using System.Diagnostics.CodeAnalysis;
using System.Text.Json;
using Skein.Core.Files;

namespace Skein.Core.Runs;

/// <summary>
/// Reads the files of a run directory, which the run may still be writing. Steps that were abandoned, because the run later resumed from an
/// earlier step, are omitted. Incomplete and foreign lines are skipped. Thread-safe.
/// </summary>
internal static class RunReader
{
    private const int BufferBytes = 64 << 10;
    private const long UsualTail = 32 << 10;
    private const long LongestTail = 16 << 20;

    private static readonly JsonElement EmptyObject = JsonElement.Parse("{}");

    /// <summary>Returns whether a directory contains metrics or per-rank files.</summary>
    public static bool IsRun(string directory) =>
        File.Exists(Path.Combine(directory, RunFiles.Metrics)) || RunFiles.OfRanks(directory).Any();

    /// <summary>Reads a file of one JSON object, such as <see cref="RunFiles.Summary"/>.</summary>
    /// <returns>An empty object if the file is missing or contains something else.</returns>
    /// <exception cref="InvalidDataException">The file exceeds <see cref="BoundedFile.DefaultLimit"/>.</exception>
    public static JsonElement ReadObject(string directory, string name)
    {
        string path = Path.Combine(directory, name);
        try
        {
            return File.Exists(path) && JsonElement.Parse(BoundedFile.ReadAllBytes(path)) is { ValueKind: JsonValueKind.Object } content
                ? content
                : EmptyObject;
        }
        catch (Exception error) when (error is JsonException or FileNotFoundException)
        {
            return EmptyObject;
        }
    }

    /// <summary>Reads an event log, such as <see cref="RunFiles.Membership"/>; empty if the file is missing.</summary>
    /// <exception cref="InvalidDataException">A line exceeds <see cref="BoundedFile.DefaultLimit"/>.</exception>
    [RequiresUnreferencedCode(RunWriter.UsesReflection), RequiresDynamicCode(RunWriter.UsesReflection)]
    public static IReadOnlyList<T> ReadLog<T>(string directory, string name) =>
        ReadLog(directory, name, static line => JsonSerializer.Deserialize<T>(line, RunWriter.Json));

    internal static IReadOnlyList<T> ReadLog<T>(string directory, string name, Func<string, T?> parse)
    {
        string path = Path.Combine(directory, name);
        var events = new List<T>();
        foreach (string line in File.Exists(path) ? BoundedFile.ReadLines(path) : [])
        {
            try
            {
                if (parse(line) is { } read) events.Add(read);
            }
            catch (JsonException)
            {
                // Half a line, or another program's.
            }
        }

        return events;
    }

    /// <summary>Returns the paths of the metrics files, sorted by rank.</summary>
    /// <exception cref="DirectoryNotFoundException">The directory does not exist.</exception>
    public static IReadOnlyDictionary<int, string> MetricFiles(string directory)
    {
        SortedDictionary<int, string> files = RunFiles.Find(directory, RunFiles.RankMetrics);
        string first = Path.Combine(directory, RunFiles.Metrics);
        if (File.Exists(first)) files[0] = first;
        return files;
    }

    /// <summary>Reads the steps or rounds of a metrics file, in increasing order.</summary>
    /// <param name="path">The file.</param>
    /// <param name="offset">The number of bytes to skip.</param>
    /// <exception cref="InvalidDataException">A line exceeds <see cref="BoundedFile.DefaultLimit"/>.</exception>
    public static IReadOnlyList<StepLine> ReadSteps(string path, long offset = 0) =>
        ReadMetrics(path, offset, new MetricParser(), static line => new StepLine(line));

    /// <summary>Reads the last few steps or rounds of a metrics file, however long it is.</summary>
    public static IReadOnlyList<StepLine> ReadLastSteps(string path)
    {
        for (long tail = UsualTail; ; tail *= 2)
        {
            long offset = Math.Max(0, new FileInfo(path).Length - tail);
            IReadOnlyList<StepLine> lines = ReadSteps(path, offset);
            if (lines.Count > 0 || offset == 0 || tail >= LongestTail) return lines;
        }
    }

    /// <summary>Converts each step or round of a metrics file, and returns the results in increasing order of steps.</summary>
    /// <param name="path">The file.</param>
    /// <param name="offset">The number of bytes to skip.</param>
    /// <param name="parser">Selects the fields.</param>
    /// <param name="convert">Copies what it needs from the parser's current line.</param>
    /// <exception cref="InvalidDataException">A line exceeds <see cref="BoundedFile.DefaultLimit"/>.</exception>
    public static IReadOnlyList<T> ReadMetrics<T>(string path, long offset, MetricParser parser, Func<MetricParser, T> convert)
    {
        var kept = new List<(long Step, T Value)>();
        ScanMetrics(path, offset, parser, line =>
        {
            while (kept.Count > 0 && kept[^1].Step >= line.FirstReplacedStep) kept.RemoveAt(kept.Count - 1);
            kept.Add((line.Step, convert(line)));
        });
        return kept.ConvertAll(static line => line.Value);
    }

    /// <summary>Visits each step or round from a byte offset on, in the order of the file, including abandoned ones.</summary>
    /// <exception cref="InvalidDataException">A line exceeds <see cref="BoundedFile.DefaultLimit"/>.</exception>
    internal static void ScanMetrics(string path, long offset, MetricParser parser, Action<MetricParser> visit)
    {
        using var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
        file.Position = offset;
        var buffer = new byte[BufferBytes];
        int length = 0;
        for (int count; (count = file.Read(buffer.AsSpan(length))) > 0;)
        {
            length += count;
            int whole = buffer.AsSpan(0, length).LastIndexOf((byte)'\n') + 1;
            Add(buffer.AsSpan(0, whole));
            buffer.AsSpan(whole..length).CopyTo(buffer);
            length -= whole;
            if (length >= BoundedFile.DefaultLimit)
            {
                throw new InvalidDataException(
                    $"{path} has a line longer than the limit of {BoundedFile.DefaultLimit} bytes: "
                    + "check that it is the right file and undamaged");
            }

            if (length == buffer.Length) Array.Resize(ref buffer, 2 * length);
        }

        Add(buffer.AsSpan(0, length));

        void Add(ReadOnlySpan<byte> lines)
        {
            foreach (Range line in lines.Split((byte)'\n'))
            {
                if (parser.Parse(lines[line])) visit(parser);
            }
        }
    }

    /// <summary>Returns a field of an object if it is a string.</summary>
    internal static string? Text(this JsonElement json, string name) =>
        json.TryGetProperty(name, out JsonElement value) && value.ValueKind == JsonValueKind.String ? value.GetString() : null;

    /// <summary>Returns a field of an object if it is an object, and otherwise an empty one.</summary>
    internal static JsonElement Object(this JsonElement json, string name) =>
        json.TryGetProperty(name, out JsonElement value) && value.ValueKind == JsonValueKind.Object ? value : EmptyObject;

    /// <summary>Returns a field of an object if it is a number.</summary>
    internal static double? Number(this JsonElement json, string name) =>
        json.TryGetProperty(name, out JsonElement value) && value.ValueKind == JsonValueKind.Number ? value.GetDouble() : null;
}
