using System.Runtime.InteropServices;
using System.Text;
using System.Text.Json;
using Skein.Collectives.Files;

namespace Skein.Collectives.Recording;

/// <summary>A stretch of time of a rank.</summary>
/// <param name="Kind">What it went to.</param>
/// <param name="Name">What it was: a module, a collective, a phase.</param>
/// <param name="Thread">The thread that it was on.</param>
/// <param name="Began">In nanoseconds since 1970, by the rank's clock.</param>
/// <param name="Ended">At least as late.</param>
/// <param name="Number">
/// The number of a step, or of a collective in its group, the same on all ranks; of a counter, its value.
/// </param>
/// <param name="Bytes">The size of the buffer that a collective's ranks agree on.</param>
/// <param name="Group">The ranks that a collective is of; else null.</param>
public readonly record struct TraceEvent(
    TraceKind Kind, string Name, string Thread, long Began, long Ended, long Number, long Bytes, RecordedGroup? Group)
{
    /// <summary>Its length in seconds.</summary>
    public double Seconds => (Ended - Began) / 1e9;
}

/// <summary>The trace of one process of a job, as <see cref="TraceLog"/> has written it.</summary>
/// <param name="Rank">The number that the process was started with; one that took its place has the same.</param>
/// <param name="Host">Where it ran.</param>
/// <param name="ProcessId">Its number there.</param>
/// <param name="Events">In the order of their ends.</param>
public sealed record RankTrace(int Rank, string Host, int ProcessId, IReadOnlyList<TraceEvent> Events)
{
    /// <summary>Reads the traces of a run, in order of rank, also while they are written. Those that cannot be read are left out.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="unreadable">Told of each of these.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    public static IReadOnlyList<RankTrace> ReadAll(string directory, Action<string>? unreadable = null)
    {
        var all = new List<RankTrace>();
        foreach (string path in Directory.EnumerateFiles(directory, "rank-*.trace"))
        {
            try
            {
                all.AddRange(Read(path));
            }
            catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
            {
                unreadable?.Invoke(error.Message);
            }
        }

        return [.. all.OrderBy(static trace => trace.Rank)];
    }

    /// <summary>Reads a file: one for each process that was the rank.</summary>
    /// <exception cref="InvalidDataException">It is no trace, or of another version.</exception>
    /// <exception cref="IOException">It cannot be read.</exception>
    public static IReadOnlyList<RankTrace> Read(string path)
    {
        using var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, 1 << 16);
        var processes = new List<RankTrace>();
        var (events, names) = (new List<TraceEvent>(), new List<string>());
        var groups = new Dictionary<int, RecordedGroup>();
        while (Next(file) is (var kind, var content))
        {
            switch (kind)
            {
                case TraceBlock.Process:
                    // Each process has names of its own.
                    (events, names, groups) = ([], [""], []);
                    processes.Add(Describe(path, content, events));
                    break;
                case TraceBlock.Name when processes.Count > 0:
                    names.Add(Encoding.UTF8.GetString(content));
                    break;
                case TraceBlock.Records when processes.Count > 0:
                    foreach (TraceRecord record in MemoryMarshal.Cast<byte, TraceRecord>(content.AsSpan())) Add(record);
                    break;
                default:
                    throw new InvalidDataException($"{path} is no trace of a rank");
            }
        }

        return processes.Count > 0 ? processes : throw new InvalidDataException($"{path} is no trace of a rank");

        void Add(TraceRecord record)
        {
            RecordedGroup? group = null;
            if (record.Group > 0 && !groups.TryGetValue(record.Group, out group))
            {
                groups.Add(record.Group, group = RecordedGroup.Parse(NameOf(record.Group)));
            }

            events.Add(new TraceEvent(
                record.Kind, NameOf(record.Name), NameOf(record.Thread), record.Began, record.Ended, record.Number, record.Bytes, group));
        }

        string NameOf(int number) => number >= 0 && number < names.Count ? names[number] : "";
    }

    private static RankTrace Describe(string path, byte[] content, List<TraceEvent> events)
    {
        new StoredFormat(TraceFile.Format, TraceFile.Version).Check(path, content);
        try
        {
            using var document = JsonDocument.Parse(content);
            JsonElement root = document.RootElement;
            if (root.GetProperty("format").GetString() == TraceFile.Format && root.GetProperty("version").GetInt32() == TraceFile.Version)
            {
                return new RankTrace(
                    root.GetProperty("rank").GetInt32(), root.GetProperty("host").GetString() ?? "",
                    root.GetProperty("process_id").GetInt32(), events);
            }
        }
        catch (Exception error) when (error is JsonException or KeyNotFoundException or InvalidOperationException or FormatException)
        {
            // Falls through: it is something else.
        }

        throw new InvalidDataException($"{path} is no trace of version {TraceFile.Version}");
    }

    /// <summary>Returns the next piece; null at the end, and where one is cut.</summary>
    private static (TraceBlock Kind, byte[] Content)? Next(FileStream file)
    {
        Span<int> head = stackalloc int[2];
        Span<byte> bytes = MemoryMarshal.AsBytes(head);
        if (file.ReadAtLeast(bytes, bytes.Length, throwOnEndOfStream: false) < bytes.Length) return null;
        if (head[1] < 0 || head[1] > file.Length - file.Position) return null;
        byte[] content = new byte[head[1]];
        bool isWhole = file.ReadAtLeast(content, content.Length, throwOnEndOfStream: false) == content.Length;
        return isWhole ? ((TraceBlock)head[0], content) : null;
    }
}
