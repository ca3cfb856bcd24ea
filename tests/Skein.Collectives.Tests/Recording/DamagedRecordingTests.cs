using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Text;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Recording;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Recording;

/// <summary>Damaged and huge recorder and trace files are read within bounds, or refused by name.</summary>
public sealed class DamagedRecordingTests : IDisposable
{
    private const long MaxMemory = 64 << 20;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-damaged-").FullName;

    private string Recorder => Path.Combine(directory, "rank-0.recorder");

    private string Trace => Path.Combine(directory, "rank-0.trace");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public void Fuzzed_recorders()
    {
        byte[] whole = WriteRecorder();
        // Most of the file is empty, so only the parts that hold something are mutated.
        Range[] parts =
        [
            0..160, RecordLayout.RankOffset..(RecordLayout.RankOffset + 60), RecordLayout.NamesOffset..(RecordLayout.NamesOffset + 40),
            RecordLayout.CallsOffset..(RecordLayout.CallsOffset + 160), RecordLayout.MessagesOffset..(RecordLayout.MessagesOffset + 80),
            RecordLayout.LinksOffset..(RecordLayout.LinksOffset + 24),
        ];
        Fuzz.Run([[.. parts.SelectMany(part => whole[part])]], 500, Read, error => Names(Recorder, error), MaxMemory);

        void Read(byte[] mutant)
        {
            byte[] bytes = [.. whole];
            ReadOnlySpan<byte> rest = mutant;
            foreach (Range part in parts)
            {
                int length = Math.Min(rest.Length, bytes.AsSpan(part).Length);
                rest[..length].CopyTo(bytes.AsSpan(part));
                rest = rest[length..];
            }

            File.WriteAllBytes(Recorder, bytes);
            FlightRecording recording = FlightRecording.Read(Recorder);
            Assert.True(recording is { Rank: >= 0, WorldSize: >= 1, Calls: >= 0, Fate.Length: > 0 });
            Assert.All(recording.Links, static link => Assert.True(link.To >= 0));
            Assert.All(recording.Entries.Concat(recording.Messages), static one => Assert.DoesNotContain(one.Group.Processes, IsNegative));
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Fuzzed_traces() => Fuzz.Run([WriteTrace("world\t0\t0-3,7")], 1000, bytes =>
    {
        File.WriteAllBytes(Trace, bytes);
        IReadOnlyList<RankTrace> traces = RankTrace.Read(Trace);
        Assert.All(traces, static trace => Assert.True(trace.Rank >= 0));
        Assert.All(traces.SelectMany(static trace => trace.Events), static one =>
            Assert.True(Enum.IsDefined(one.Kind) && one.Ended >= one.Began && one.Group?.Processes.Any(IsNegative) != true));
    }, error => Names(Trace, error), MaxMemory);

    [Theory]
    [InlineData("\"rank\":0", "\"ranc\":0")]
    [InlineData("\"world_size\":4,", "\"world_size\":4.5,")]
    [InlineData("\"world_size\":4", "\"world_size\":0")]
    public void A_recorder_with_a_bad_header_field_is_refused_by_name(string field, string damaged)
    {
        File.WriteAllBytes(Recorder, Encoding.Latin1.GetBytes(Encoding.Latin1.GetString(WriteRecorder()).Replace(field, damaged)));
        Assert.Contains(Recorder, Assert.Throws<InvalidDataException>(() => FlightRecording.Read(Recorder)).Message);
    }

    [Theory]
    [InlineData(-5000, 0)]
    [InlineData(2, int.MaxValue)]
    public void A_restarted_rank_replaces_a_recorder_whose_offsets_are_damaged(long calls, int names)
    {
        byte[] bytes = WriteRecorder();
        ref RankRecord own = ref MemoryMarshal.AsRef<RankRecord>(bytes.AsSpan(RecordLayout.RankOffset));
        (own.Calls, own.Names) = (calls, names);
        File.WriteAllBytes(Recorder, bytes);
        RecorderFile.Open(directory, 0, 4, "host", isSuccessor: true, NullLogger.Instance).Leave();
        Assert.Equal(0, FlightRecording.Read(Recorder).Calls);
    }

    [Fact]
    public void A_short_text_that_describes_billions_of_ranks_costs_little_memory()
    {
        WriteTrace($"world\t0\t{string.Join(',', Enumerable.Repeat("0-1000000", 3000))}");
        long before = GC.GetAllocatedBytesForCurrentThread();
        RecordedGroup group = RankTrace.Read(Trace)[0].Events[0].Group!;
        Assert.InRange(GC.GetAllocatedBytesForCurrentThread() - before, 0, MaxMemory);
        Assert.Equal(("world", 0), (group.Name, group.Processes.Count));
    }

    [Theory]
    [InlineData(3L << 30, 1 << 30, TraceFile.MaxBytes)]
    [InlineData(200L << 20, 100 << 20, TraceFile.MaxBlockBytes)]
    public void A_huge_trace_is_refused_with_its_name_and_the_limit(long length, int block, int limit)
    {
        WriteTrace("");
        using (var file = new FileStream(Trace, FileMode.Append))
        {
            file.Write(MemoryMarshal.AsBytes<int>([(int)TraceBlock.Records, block]));
            file.SetLength(length);
        }

        string message = Assert.Throws<InvalidDataException>(() => RankTrace.Read(Trace)).Message;
        Assert.Contains(Trace, message);
        Assert.Contains($"{limit}", message);
    }

    [Fact]
    public void A_restarted_rank_stops_tracing_before_its_file_reaches_the_limit()
    {
        const long Earlier = TraceFile.MaxBytes - TraceFile.MaxBlockBytes - 100_000;
        using (FileStream earlier = File.Create(Trace)) earlier.SetLength(Earlier);
        // Twice as many records as the rest of the file could hold.
        using (var trace = new TraceFile(Trace, 0, 1))
        {
            for (int i = 0; i < 2 * TraceFile.MaxBlockBytes / Unsafe.SizeOf<TraceRecord>(); i++) trace.Add(default, "step", "");
        }

        Assert.InRange(new FileInfo(Trace).Length, Earlier + 50_000, TraceFile.MaxBytes);
    }

    [Fact]
    public void Only_the_fixed_length_of_a_huge_recorder_is_read()
    {
        WriteRecorder();
        using (FileStream file = File.OpenWrite(Recorder)) file.SetLength(3L << 30);
        Assert.Equal(2, FlightRecording.Read(Recorder).Entries.Count);
    }

    private static bool IsNegative(int number) => number < 0;

    private static bool Names(string path, Exception error) => error is InvalidDataException && error.Message.Contains(path);

    private byte[] WriteRecorder()
    {
        new MadeUpRecorder(0, 4).AllReduce(1, 2).AllReduce(3).Recv(1, 4).Sent(1, 1000, 1).Write(directory, 5);
        return File.ReadAllBytes(Recorder);
    }

    private byte[] WriteTrace(string group)
    {
        using (var trace = new TraceFile(Trace, 0, 4))
        {
            for (int i = 0; i < 4; i++) trace.Add(new TraceRecord { Kind = TraceKind.Wait, Began = i, Ended = 9 }, "Gather", group);
        }

        return File.ReadAllBytes(Trace);
    }
}
