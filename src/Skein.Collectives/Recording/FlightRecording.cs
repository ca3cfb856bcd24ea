using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Runs;

namespace Skein.Collectives.Recording;

/// <summary>
/// The contents of a rank's flight recorder: its most recent collectives and its exit reason. The file is readable after a crash and
/// while the rank is running.
/// </summary>
/// <remarks>
/// A rank's recorder keeps the last 2,048 collectives and 512 messages. A trace has at most two million entries, or about 300 MB.
/// </remarks>
internal sealed record FlightRecording
{
    private const int LongestPath = 1024;
    private const long MaxCalls = long.MaxValue / 2;

    // The full rings of 64 ranks. Those of 1,024 would take a gigabyte as objects.
    private const int RecentCallsOfAllRanks = 64 * RecordLayout.Capacity;
    private const int FewestRecentCalls = 64;

    // A shared file system shows another host's heartbeats late.
    private const double FreshHeartbeatSeconds = 60;

    private FlightRecording()
    {
    }

    /// <summary>The rank that the launcher assigned to the process.</summary>
    public required int Rank { get; init; }

    /// <summary>The world size at the last rendezvous.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The name of the host that ran the process.</summary>
    public required string Host { get; init; }

    /// <summary>The process id on that host.</summary>
    public required int ProcessId { get; init; }

    /// <summary>
    /// The time of the rank's last heartbeat, in nanoseconds since 1970. It stops advancing when the process is frozen or dead.
    /// </summary>
    public required long Alive { get; init; }

    /// <summary>The start of the longest gap between two heartbeats, in nanoseconds since 1970.</summary>
    public required long PauseBegan { get; init; }

    /// <summary>The length of the longest gap between two heartbeats in seconds; normally 0.25.</summary>
    public required double PauseSeconds { get; init; }

    /// <summary>The reason why the rank exited; null if it is still running or was killed.</summary>
    public required string? Ending { get; init; }

    /// <summary>The number of collectives that the rank has started.</summary>
    public required long Calls { get; init; }

    /// <summary>The number of old collectives that the ring buffer has overwritten.</summary>
    public required long Dropped { get; init; }

    /// <summary>The most recent collectives, at most 2,048, in start order.</summary>
    public required IReadOnlyList<RecordedCall> Entries { get; init; }

    /// <summary>The most recent sends and receives, at most 512, in start order.</summary>
    public required IReadOnlyList<RecordedCall> Messages { get; init; }

    /// <summary>The rank's TCP traffic to each peer: one row of the job's bandwidth matrix.</summary>
    public required IReadOnlyList<RecordedLink> Links { get; init; }

    /// <summary>The number of its calls that another process in its place had begun.</summary>
    internal long Inherited { get; init; }

    /// <summary>The time at which the process first joined a job, in nanoseconds since 1970.</summary>
    public required long Started { get; init; }

    /// <summary>True if the process still exists, even if stopped. Always false when read on another host.</summary>
    public bool IsRunning
    {
        get
        {
            if (Host != Environment.MachineName) return false;
            try
            {
                using Process process = Process.GetProcessById(ProcessId);
                // Another may have got its number since.
                return !process.HasExited && process.StartTime.ToUniversalTime() <= DateTime.UnixEpoch.AddMilliseconds(Started / 1e6);
            }
            catch (Exception error) when (error is ArgumentException or InvalidOperationException)
            {
                return false;
            }
        }
    }

    /// <summary>Describes how the rank ended, or that it is still running.</summary>
    public string Fate => Ending is not null ? $"ended: {Ending}"
        : IsRunning ? "runs"
        : HasFreshRemoteHeartbeat ? "was running within the last minute"
        : "ended abruptly (probably killed)";

    private bool HasFreshRemoteHeartbeat =>
        Host != Environment.MachineName && Math.Abs((RecorderFile.Now - Alive) / 1e9) < FreshHeartbeatSeconds;

    /// <summary>Reads a recorder file, even while its rank is writing to it.</summary>
    /// <exception cref="InvalidDataException">The file is not a flight recorder, has another version, or is damaged.</exception>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="UnauthorizedAccessException">The user may not read the file.</exception>
    public static FlightRecording Read(string path) => Read(path, new byte[RecordLayout.Length], RecordLayout.Capacity);

    /// <summary>Returns how many collectives and messages a rank has started, without reading them; 0 for an unreadable file.</summary>
    internal static long CountStarted(string path)
    {
        RankRecord own = default;
        try
        {
            using var file = File.OpenHandle(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
            RandomAccess.Read(file, MemoryMarshal.AsBytes(new Span<RankRecord>(ref own)), RecordLayout.RankOffset);
            return own.Calls + own.Messages;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return 0;
        }
    }

    private static FlightRecording Read(string path, byte[] bytes, int recent)
    {
        LocalPath.Checked(path);
        using (var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, 0))
        {
            int length = file.ReadAtLeast(bytes, bytes.Length, throwOnEndOfStream: false);
            JsonElement description = Describe(path, bytes.AsSpan(0, length));
            if (length < bytes.Length) throw new InvalidDataException($"{path} is truncated after {length} of {bytes.Length} bytes");
            return Read(path, description, bytes, recent);
        }
    }

    /// <summary>Reads all recorders of a run in rank order, skipping unreadable files.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="unreadable">Receives the error message for each skipped file.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    public static IReadOnlyList<FlightRecording> ReadAll(string directory, Action<string>? unreadable = null) =>
        ReadFiles(RunFiles.Find(directory, RunFiles.RankRecorder).Values, RecordLayout.Capacity, unreadable);

    /// <summary>
    /// Like <see cref="ReadAll"/>, but the more files there are, the fewer old calls it reads. It keeps every unfinished call and each
    /// group's last one, which explain a hang.
    /// </summary>
    internal static IReadOnlyList<FlightRecording> ReadRecent(IReadOnlyCollection<string> paths, Action<string>? unreadable = null) =>
        ReadFiles(paths, Math.Max(FewestRecentCalls, RecentCallsOfAllRanks / Math.Max(1, paths.Count)), unreadable);

    private static FlightRecording[] ReadFiles(IEnumerable<string> paths, int recent, Action<string>? unreadable)
    {
        var all = new List<FlightRecording>();
        byte[] buffer = new byte[RecordLayout.Length];
        foreach (string path in paths)
        {
            try
            {
                all.Add(Read(path, buffer, recent));
            }
            catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
            {
                unreadable?.Invoke(error.Message);
            }
        }

        // An earlier run in the same folder may have had more ranks. Those of this run may have clocks that are behind.
        if (all.Find(static recording => recording is { Rank: 0, Inherited: 0 }) is { } first)
        {
            all.RemoveAll(recording => recording.WorldSize != first.WorldSize && recording.Alive < first.Started);
        }

        return [.. all.OrderBy(static recording => recording.Rank)];
    }

    private static List<RecordedLink> ReadLinks(byte[] bytes)
    {
        var links = new List<RecordedLink>();
        foreach (LinkRecord link in MemoryMarshal.Cast<byte, LinkRecord>(bytes.AsSpan(RecordLayout.LinksOffset)))
        {
            if (link.Peer is <= 0 or > GroupTable.MaxProcesses) continue;
            links.Add(new RecordedLink((int)link.Peer - 1, link.Bytes, link.BusyNanoseconds / 1e9));
        }

        return links;
    }

    private static JsonElement Describe(string path, ReadOnlySpan<byte> bytes)
    {
        int end = bytes[..Math.Min(bytes.Length, RecordLayout.RankOffset)].IndexOf((byte)'\n');
        try
        {
            if (end > 0)
            {
                using var document = JsonDocument.Parse(bytes[..end].ToArray());
                JsonElement root = document.RootElement;
                if (root.GetProperty("format").GetString() == RecordLayout.Format)
                {
                    int version = root.GetProperty("version").GetInt32();
                    return version == RecordLayout.Version
                        ? root.Clone()
                        : throw new InvalidDataException(
                            $"{path} has flight recorder format version {version}, but this Skein reads version {RecordLayout.Version}");
                }
            }
        }
        catch (Exception error) when (error is JsonException or KeyNotFoundException or InvalidOperationException or FormatException)
        {
            // Falls through: it is something else.
        }

        throw new InvalidDataException($"{path} is not a flight recorder file");
    }

    private static List<RecordedCall> ReadRing(byte[] bytes, Range ring, long begun, long inherited, GroupTable groups, int recent)
    {
        ReadOnlySpan<CallRecord> records = MemoryMarshal.Cast<byte, CallRecord>(bytes.AsSpan(ring));
        var lastOfGroup = new Dictionary<int, long>();
        foreach (ref readonly CallRecord record in records)
        {
            ref long last = ref CollectionsMarshal.GetValueRefOrAddDefault(lastOfGroup, record.Group, out _);
            last = Math.Max(last, record.Number);
        }

        var entries = new List<RecordedCall>();
        foreach (ref readonly CallRecord record in records)
        {
            bool isOld = record.State == RecordState.Done && record.Number <= begun - recent;
            if (isOld && record.Number != lastOfGroup[record.Group]) continue;
            if (record.Number <= 0 || record.Number > begun || !Enum.IsDefined(record.Signature.Algorithm)) continue;
            RecordedGroup group = groups.Find(record.Group, offset => RecordLayout.NameAt(bytes, offset));
            entries.Add(RecordedCall.Of(record, group, RecordLayout.NameAt(bytes, record.File, LongestPath), inherited));
        }

        entries.Sort(static (one, other) => one.Number.CompareTo(other.Number));
        return entries;
    }

    private static FlightRecording Read(string path, JsonElement description, byte[] bytes, int recent)
    {
        RankRecord own = MemoryMarshal.Read<RankRecord>(bytes.AsSpan(RecordLayout.RankOffset));
        // A restarted rank maps the file, and uses these as offsets into it.
        Check("calls", own.Calls, 0, MaxCalls);
        Check("messages", own.Messages, 0, MaxCalls);
        Check("names", own.Names, 0, RecordLayout.NamesBytes);
        string ending = RecordLayout.NameAt(bytes, own.Ending);
        var groups = new GroupTable();
        return new FlightRecording
        {
            Rank = (int)Number("rank", 0, GroupTable.MaxProcesses - 1),
            WorldSize = (int)Number("world_size", 1, GroupTable.MaxProcesses),
            Host = Field("host", static field => field.GetString() ?? ""),
            ProcessId = (int)Number("process_id", 0, int.MaxValue),
            Started = Number("started", long.MinValue, long.MaxValue),
            Inherited = own.Inherited,
            Alive = own.Alive,
            PauseBegan = own.PauseBegan,
            PauseSeconds = (own.PauseEnded - own.PauseBegan) / 1e9,
            Ending = ending.Length > 0 ? ending : null,
            Calls = own.Calls,
            Dropped = Math.Max(0, own.Calls - RecordLayout.Capacity),
            Entries = ReadRing(bytes, RecordLayout.CallsOffset..RecordLayout.MessagesOffset, own.Calls, own.Inherited, groups, recent),
            Messages = ReadRing(bytes, RecordLayout.MessagesOffset..RecordLayout.LinksOffset, own.Messages, 0, groups, recent),
            Links = ReadLinks(bytes),
        };

        long Number(string name, long min, long max) => Check(name, Field(name, static field => field.GetInt64()), min, max);

        long Check(string name, long value, long min, long max) => value >= min && value <= max
            ? value
            : throw new InvalidDataException($"{path} is damaged: '{name}' is {value}, but must be from {min} to {max}");

        T Field<T>(string name, Func<JsonElement, T> read)
        {
            try
            {
                return read(description.GetProperty(name));
            }
            catch (Exception error) when (error is KeyNotFoundException or InvalidOperationException or FormatException)
            {
                throw new InvalidDataException($"{path} is damaged: its header lacks a valid '{name}' field", error);
            }
        }
    }
}

/// <summary>The TCP traffic from one rank to a peer.</summary>
/// <param name="To">The rank that the launcher assigned to the peer.</param>
/// <param name="Bytes">The number of bytes delivered.</param>
/// <param name="Seconds">The time spent sending, without the time in which the peer was not ready to receive.</param>
internal sealed record RecordedLink(int To, long Bytes, double Seconds)
{
    /// <summary>The measured bandwidth; 0 if nothing was sent.</summary>
    public double BytesPerSecond => Seconds > 0 ? Bytes / Seconds : 0;
}

/// <summary>The process group that a recorded call was made in.</summary>
/// <param name="Name">As <see cref="ProcessGroup.Name"/>.</param>
/// <param name="Generation">As <see cref="ProcessGroup.Generation"/>.</param>
/// <param name="Processes">As <see cref="ProcessGroup.Processes"/>.</param>
internal sealed record RecordedGroup(string Name, long Generation, IReadOnlyList<int> Processes)
{
    /// <summary>Hashes the name and generation, which identify a group.</summary>
    public override int GetHashCode() => HashCode.Combine(Name, Generation);

    /// <summary>Returns whether both refer to the same group of the same job.</summary>
    public bool Equals(RecordedGroup? other) => other is not null && Name == other.Name && Generation == other.Generation;

    /// <summary>The group as files have it, with processes that follow each other as a range: <c>0-511,513</c>.</summary>
    internal string ToText()
    {
        var ranges = new List<string>();
        for (int first = 0, last = 0; last < Processes.Count; last++)
        {
            if (last + 1 < Processes.Count && Processes[last + 1] == Processes[last] + 1) continue;
            ranges.Add(first == last ? $"{Processes[first]}" : $"{Processes[first]}-{Processes[last]}");
            first = last + 1;
        }

        return $"{Name}\t{Generation}\t{string.Join(',', ranges)}";
    }
}
