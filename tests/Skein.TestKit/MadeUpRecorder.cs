using System.Runtime.InteropServices;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Operations;
using Skein.Collectives.Primitives;
using Skein.Collectives.Recording;

namespace Skein.TestKit;

/// <summary>The flight recorder of a rank that never was, and seems to run in this process. Times are seconds from its start.</summary>
/// <param name="rank">Its number.</param>
/// <param name="ranks">Those of its job.</param>
/// <param name="ahead">The seconds by which its clock is ahead.</param>
public sealed class MadeUpRecorder(int rank, int ranks, double ahead = 0)
{
    // Also a clock that is behind has it after the start of this process.
    private static readonly long Start = RecorderFile.Now + 3_600_000_000_000;

    private readonly List<(CallSignature Call, double Began, double? Ended)> calls = [];
    private readonly List<LinkRecord> links = [];

    /// <summary>The rank's host. On another one than this, the rank does not seem to run.</summary>
    public string Host { get; init; } = Environment.MachineName;

    /// <summary>The line that makes its calls.</summary>
    public int Line { get; init; } = rank + 1;

    /// <summary>The reason with which the rank exited; null for none.</summary>
    public string? Ending { get; init; }

    /// <summary>Returns what a clock that is right shows after so many seconds.</summary>
    public static DateTime TimeAt(double seconds) => DateTime.UnixEpoch.AddTicks(Start / TimeSpan.NanosecondsPerTick).AddSeconds(seconds);

    /// <summary>Adds an all-reduce; without an end it goes on.</summary>
    public MadeUpRecorder AllReduce(double began, double? ended = null, int count = 10)
    {
        var call = new CollectiveCall();
        call.Reset(CollectiveCode.AllReduce, ElementType.Float32);
        call.Count = count;
        calls.Add((CallSignature.Of(0, calls.Count + 1, call), began, ended));
        return this;
    }

    /// <summary>Adds a receive, after all collectives.</summary>
    public MadeUpRecorder Recv(int from, double began, double? ended = null)
    {
        calls.Add((CallSignature.OfMessage(CollectiveCode.Recv, ElementType.Float32, 10, from, 7), began, ended));
        return this;
    }

    /// <summary>Adds what has gone to another rank over TCP.</summary>
    public MadeUpRecorder Sent(int to, long bytes, double seconds)
    {
        links.Add(new LinkRecord { Peer = to + 1, Bytes = bytes, BusyNanoseconds = (long)(seconds * 1e9) });
        return this;
    }

    /// <summary>Writes it into a run's folder, as it is at some time.</summary>
    public void Write(string directory, double alive)
    {
        var file = RecorderFile.Open(null, rank, ranks, Host, isSuccessor: false, NullLogger.Instance);
        FlightRecorder recorder = file.Of("world", 0, [.. Enumerable.Range(0, ranks)]);
        foreach (var call in calls) recorder.Add(call.Call, "Program.cs", Line);
        file.Explain(Ending);
        string saved = file.Save();
        file.Leave();
        byte[] bytes = File.ReadAllBytes(saved);
        File.Delete(saved);
        RecordLayout.Describe(rank, ranks, Host, At(0)).CopyTo(bytes, 0);
        MemoryMarshal.AsRef<RankRecord>(bytes.AsSpan(RecordLayout.RankOffset)).Alive = At(alive);
        Span<byte> rings = bytes.AsSpan(RecordLayout.CallsOffset..RecordLayout.LinksOffset);
        int next = 0;
        foreach (ref CallRecord record in MemoryMarshal.Cast<byte, CallRecord>(rings))
        {
            if (record.Number == 0) continue;
            (_, double began, double? ended) = calls[next++];
            record.Began = At(began);
            if (ended is { } end) (record.Ended, record.State) = (At(end), RecordState.Done);
        }

        MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(links)).CopyTo(bytes.AsSpan(RecordLayout.LinksOffset));
        File.WriteAllBytes(Path.Combine(directory, $"rank-{rank}.recorder"), bytes);
    }

    private long At(double seconds) => Start + (long)((seconds + ahead) * 1e9);
}
