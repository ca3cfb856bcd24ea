using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Runs;

namespace Skein.Collectives.Recording;

/// <summary>One timed span in a rank's trace.</summary>
/// <param name="Kind">The category of the work.</param>
/// <param name="Name">The name of the module, collective or phase.</param>
/// <param name="Thread">The thread that did the work.</param>
/// <param name="Began">The start in nanoseconds since 1970, by the rank's clock.</param>
/// <param name="Ended">The end, not before the start.</param>
/// <param name="Number">
/// The step number, the sequence number of a collective (the same on all ranks), or the value of a counter.
/// </param>
/// <param name="Bytes">The size of the buffer that a collective's ranks agree on.</param>
/// <param name="Group">The process group of a collective; null for other events.</param>
internal readonly record struct TraceEvent(
    TraceKind Kind, string Name, string Thread, long Began, long Ended, long Number, long Bytes, RecordedGroup? Group)
{
    /// <summary>The duration in seconds.</summary>
    public double Seconds => (Ended - Began) / 1e9;
}

/// <summary>The trace of one process of a job, as <see cref="TraceLog"/> has written it.</summary>
/// <param name="Rank">The rank that the launcher assigned; a restarted process keeps it.</param>
/// <param name="Host">The name of the host.</param>
/// <param name="ProcessId">The process id on that host.</param>
/// <param name="Events">The events, ordered by end time.</param>
internal sealed record RankTrace(int Rank, string Host, int ProcessId, IReadOnlyList<TraceEvent> Events)
{
    /// <summary>Reads all traces of a run in rank order, even while they are being written. Skips unreadable files.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="unreadable">Receives the error message for each skipped file.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    public static IReadOnlyList<RankTrace> ReadAll(string directory, Action<string>? unreadable = null)
    {
        var all = new List<RankTrace>();
        foreach (string path in RunFiles.Find(directory, RunFiles.RankTrace).Values)
        {
            try
            {
                all.AddRange(Read(path));
            }
            catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
            {
                if (unreadable is null && StoredFormat.IsNewer(error)) throw;
                unreadable?.Invoke(error.Message);
            }
        }

        return [.. all.OrderBy(static trace => trace.Rank)];
    }

    /// <summary>Reads a trace file of at most 256 MiB. Returns one trace for each start or restart of the rank.</summary>
    /// <exception cref="InvalidDataException">The file is not a trace, has another version, or is damaged or too large.</exception>
    /// <exception cref="IOException">The file cannot be read.</exception>
    public static IReadOnlyList<RankTrace> Read(string path)
    {
        LocalPath.Checked(path);
        using var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, 1 << 16);
        if (file.Length > TraceFile.MaxBytes)
        {
            throw new InvalidDataException($"{path} has {file.Length} bytes, but a trace file may have at most {TraceFile.MaxBytes}");
        }

        var processes = new List<RankTrace>();
        var (events, names) = (new List<TraceEvent>(), new List<string>());
        var groups = new GroupTable();
        while (Next(path, file) is (var kind, var content))
        {
            switch (kind)
            {
                case TraceBlock.Process:
                    // Each process has names of its own.
                    (events, names) = ([], [""]);
                    groups.Clear();
                    processes.Add(Describe(path, content, events));
                    break;
                case TraceBlock.Name when processes.Count > 0:
                    names.Add(Encoding.UTF8.GetString(content));
                    break;
                case TraceBlock.Records when processes.Count > 0:
                    AddAll(MemoryMarshal.Cast<byte, TraceRecord>(content.AsSpan()));
                    break;
                default:
                    throw new InvalidDataException($"{path} is not a rank's trace file");
            }
        }

        return processes.Count > 0 ? processes : throw new InvalidDataException($"{path} is not a rank's trace file");

        void AddAll(ReadOnlySpan<TraceRecord> records)
        {
            Func<int, string> nameOf = NameOf;
            foreach (TraceRecord record in records)
            {
                // Left by damage, or by a process that appended to a block which its predecessor had not finished.
                if (!Enum.IsDefined(record.Kind) || record.Ended < record.Began) continue;
                events.Add(new TraceEvent(
                    record.Kind, NameOf(record.Name), NameOf(record.Thread), record.Began, record.Ended, record.Number, record.Bytes,
                    record.Group > 0 && record.Group < names.Count ? groups.Find(record.Group, nameOf) : null));
            }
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
                var trace = new RankTrace(
                    root.GetProperty("rank").GetInt32(), root.GetProperty("host").GetString() ?? "",
                    root.GetProperty("process_id").GetInt32(), events);
                if (trace.Rank is >= 0 and < GroupTable.MaxProcesses) return trace;
            }
        }
        catch (Exception error) when (error is JsonException or KeyNotFoundException or InvalidOperationException or FormatException)
        {
            // Falls through: it is something else.
        }

        throw new InvalidDataException($"{path} lacks a valid header of trace version {TraceFile.Version}");
    }

    /// <summary>Returns the next piece; null at the end, and where one is cut.</summary>
    private static (TraceBlock Kind, byte[] Content)? Next(string path, FileStream file)
    {
        Span<int> head = stackalloc int[2];
        Span<byte> bytes = MemoryMarshal.AsBytes(head);
        if (file.ReadAtLeast(bytes, bytes.Length, throwOnEndOfStream: false) < bytes.Length) return null;
        if (head[1] < 0 || head[1] > file.Length - file.Position) return null;
        if (head[1] > TraceFile.MaxBlockBytes)
        {
            throw new InvalidDataException($"{path} is damaged: a block has {head[1]} bytes, but the limit is {TraceFile.MaxBlockBytes}");
        }

        byte[] content = new byte[head[1]];
        bool isWhole = file.ReadAtLeast(content, content.Length, throwOnEndOfStream: false) == content.Length;
        return isWhole ? ((TraceBlock)head[0], content) : null;
    }
}
