using System.Diagnostics;
using System.Globalization;
using System.Runtime.InteropServices;
using System.Text.Json;

namespace Skein.Collectives.Recording;

/// <summary>
/// The record that a rank's flight recorder has kept: its last collectives, and how it ended. It is there however the process ended, and
/// while it runs.
/// </summary>
public sealed record FlightRecording
{
    private FlightRecording()
    {
    }

    /// <summary>The number that the rank's process was started with.</summary>
    public required int Rank { get; init; }

    /// <summary>The ranks of the job when it last met.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The machine that it ran on.</summary>
    public required string Host { get; init; }

    /// <summary>The process there.</summary>
    public required int ProcessId { get; init; }

    /// <summary>
    /// The time at which the rank last ran, in nanoseconds since 1970: a frozen process does not run, and a lost one did until then.
    /// </summary>
    public required long Alive { get; init; }

    /// <summary>The beginning of the longest time in which none of its threads ran, in nanoseconds since 1970.</summary>
    public required long PauseBegan { get; init; }

    /// <summary>The length of that pause in seconds; a quarter of a second is usual.</summary>
    public required double PauseSeconds { get; init; }

    /// <summary>Why it left; null where it has not said so, as when it was killed, and while it runs.</summary>
    public required string? Ending { get; init; }

    /// <summary>The number of collectives that it has begun.</summary>
    public required long Calls { get; init; }

    /// <summary>The number of those that are no longer here.</summary>
    public required long Dropped { get; init; }

    /// <summary>The last of them, in the order in which they began.</summary>
    public required IReadOnlyList<RecordedCall> Entries { get; init; }

    /// <summary>Its last sends and receives, in the order in which they began.</summary>
    public required IReadOnlyList<RecordedCall> Messages { get; init; }

    /// <summary>The bytes that it has sent to others over TCP, and their time: a row of the job's bandwidth matrix.</summary>
    public required IReadOnlyList<RecordedLink> Links { get; init; }

    /// <summary>The number of its calls that another process in its place had begun.</summary>
    internal long Inherited { get; init; }

    /// <summary>The time at which the process first joined a job, in nanoseconds since 1970.</summary>
    public required long Started { get; init; }

    /// <summary>True if its process still runs, or is stopped; false on other machines.</summary>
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

    /// <summary>Its end in words: <c>left the job</c>, or that it still runs.</summary>
    public string Fate => Ending is not null ? $"ended: {Ending}" : IsRunning ? "runs" : "ended without a word, as when it is killed";

    /// <summary>Reads a recorder's file, also while its rank writes to it.</summary>
    /// <exception cref="InvalidDataException">It is none, of another version, or cut.</exception>
    /// <exception cref="IOException">It cannot be read.</exception>
    /// <exception cref="UnauthorizedAccessException">It is somebody else's.</exception>
    public static FlightRecording Read(string path)
    {
        byte[] bytes = new byte[RecordLayout.Length];
        using (var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, 0))
        {
            int length = file.ReadAtLeast(bytes, bytes.Length, throwOnEndOfStream: false);
            JsonElement description = Describe(path, bytes.AsSpan(0, length));
            if (length < bytes.Length) throw new InvalidDataException($"{path} is cut after {length} of {bytes.Length} bytes");
            return Read(description, bytes);
        }
    }

    /// <summary>Reads the recorders of a run, in order of rank. Those that cannot be read are left out.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="unreadable">Told of each of these.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    public static IReadOnlyList<FlightRecording> ReadAll(string directory, Action<string>? unreadable = null)
    {
        var all = new List<FlightRecording>();
        foreach (string path in Directory.EnumerateFiles(directory, "rank-*.recorder"))
        {
            try
            {
                all.Add(Read(path));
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
            if (link.Peer > 0) links.Add(new RecordedLink((int)link.Peer - 1, link.Bytes, link.BusyNanoseconds / 1e9));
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
                            $"{path} is of version {version} of the recorder, and this is version {RecordLayout.Version}");
                }
            }
        }
        catch (Exception error) when (error is JsonException or KeyNotFoundException or InvalidOperationException or FormatException)
        {
            // Falls through: it is something else.
        }

        throw new InvalidDataException($"{path} is no flight recorder");
    }

    private static List<RecordedCall> ReadRing(byte[] bytes, Range ring, long begun, long inherited)
    {
        var groups = new Dictionary<int, RecordedGroup>();
        var entries = new List<RecordedCall>();
        foreach (CallRecord record in MemoryMarshal.Cast<byte, CallRecord>(bytes.AsSpan(ring)))
        {
            if (record.Number <= 0 || record.Number > begun || !Enum.IsDefined(record.Signature.Algorithm)) continue;
            if (!groups.TryGetValue(record.Group, out RecordedGroup? group))
            {
                groups.Add(record.Group, group = RecordedGroup.Parse(RecordLayout.NameAt(bytes, record.Group)));
            }

            entries.Add(RecordedCall.Of(record, group, RecordLayout.NameAt(bytes, record.File), inherited));
        }

        entries.Sort(static (one, other) => one.Number.CompareTo(other.Number));
        return entries;
    }

    private static FlightRecording Read(JsonElement description, byte[] bytes)
    {
        RankRecord own = MemoryMarshal.Read<RankRecord>(bytes.AsSpan(RecordLayout.RankOffset));
        string ending = RecordLayout.NameAt(bytes, own.Ending);
        return new FlightRecording
        {
            Rank = description.GetProperty("rank").GetInt32(),
            WorldSize = description.GetProperty("world_size").GetInt32(),
            Host = description.GetProperty("host").GetString() ?? "",
            ProcessId = description.GetProperty("process_id").GetInt32(),
            Started = description.GetProperty("started").GetInt64(),
            Inherited = own.Inherited,
            Alive = own.Alive,
            PauseBegan = own.PauseBegan,
            PauseSeconds = (own.PauseEnded - own.PauseBegan) / 1e9,
            Ending = ending.Length > 0 ? ending : null,
            Calls = own.Calls,
            Dropped = Math.Max(0, own.Calls - RecordLayout.Capacity),
            Entries = ReadRing(bytes, RecordLayout.CallsOffset..RecordLayout.MessagesOffset, own.Calls, own.Inherited),
            Messages = ReadRing(bytes, RecordLayout.MessagesOffset..RecordLayout.LinksOffset, own.Messages, 0),
            Links = ReadLinks(bytes),
        };
    }
}

/// <summary>The bytes that a rank has sent to another one over TCP, and their time.</summary>
/// <param name="To">The number that the other's process was started with.</param>
/// <param name="Bytes">That have arrived.</param>
/// <param name="Seconds">In which there was something to send that the other was ready to take.</param>
public sealed record RecordedLink(int To, long Bytes, double Seconds)
{
    /// <summary>The speed of the network: 0 where nothing was sent.</summary>
    public double BytesPerSecond => Seconds > 0 ? Bytes / Seconds : 0;
}

/// <summary>The process group that a recorded call was made in.</summary>
/// <param name="Name">As <see cref="ProcessGroup.Name"/>.</param>
/// <param name="Generation">As <see cref="ProcessGroup.Generation"/>.</param>
/// <param name="Processes">As <see cref="ProcessGroup.Processes"/>.</param>
public sealed record RecordedGroup(string Name, long Generation, IReadOnlyList<int> Processes)
{
    /// <summary>The same for equal groups, whose processes follow from the rest.</summary>
    public override int GetHashCode() => HashCode.Combine(Name, Generation);

    /// <summary>Tells whether it is the same group of the same job.</summary>
    public bool Equals(RecordedGroup? other) => other is not null && Name == other.Name && Generation == other.Generation;

    internal static RecordedGroup Parse(string text)
    {
        string[] parts = text.Split('\t');
        if (parts.Length != 3 || !long.TryParse(parts[1], NumberStyles.None, CultureInfo.InvariantCulture, out long generation))
        {
            return new RecordedGroup(text, 0, []);
        }

        return new RecordedGroup(parts[0], generation, [.. parts[2].Split(',').SelectMany(ParseRange)]);
    }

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

    private static IEnumerable<int> ParseRange(string text)
    {
        // A damaged file is not to fill the memory.
        const int MostProcesses = 1 << 20;
        int[] ends = [.. text.Split('-').Select(static end => int.TryParse(end, CultureInfo.InvariantCulture, out int at) ? at : -1)];
        return ends is [var first, var last and < MostProcesses] && first < last ? Enumerable.Range(first, last - first + 1) : ends;
    }
}
