using System.Buffers.Binary;
using System.Text;
using System.Text.Json;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Operations;
using Skein.Collectives.Recording;
using Skein.Core.Files;

namespace Skein.Collectives.Tests.Recording;

/// <summary>What a rank's recorder keeps, who can read it, and what it leaves alone.</summary>
public sealed class FlightRecorderTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-recorder-").FullName;

    private string First => Path.Combine(directory, "rank-0.recorder");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Ranks_keep_their_calls_with_the_lines_that_made_them()
    {
        ProcessGroup[] ranks = await ProcessGroup.CreateInProcessAsync(2, new ProcessGroupOptions { FlightRecorderDirectory = directory });
        await Task.WhenAll(ranks.Select(rank => Task.Run(async () =>
        {
            rank.AllReduce(new float[1000].AsSpan());
            await rank.BarrierAsync();
            if (rank.Rank == 0) rank.Send<float>(new float[3], 1, tag: 5);
            else await rank.RecvAsync<float>(new float[3], 0, tag: 5);
            await rank.DisposeAsync();
        })));
        IReadOnlyList<FlightRecording> recordings = FlightRecording.ReadAll(directory);
        Assert.Equal([0, 1], recordings.Select(static recording => recording.Rank));
        Assert.All(recordings, static recording =>
        {
            Assert.Equal("left the job", recording.Ending);
            // The group makes a barrier of its own before it is handed out.
            Assert.Equal(["Barrier", "AllReduce", "Barrier"], recording.Entries.Select(static call => call.Collective));
            Assert.Equal([1, 2, 3], recording.Entries.Select(static call => call.Sequence));
            RecordedCall sum = recording.Entries[1];
            Assert.Equal((4000, CallState.Done, "world"), (sum.Bytes, sum.State, sum.Group.Name));
            Assert.Equal([0, 1], sum.Group.Processes);
            Assert.Matches(@"^Recording/FlightRecorderTests\.cs:\d+$", sum.Site);
            Assert.Equal(sum.Line + 1, recording.Entries[2].Line);
            Assert.InRange(sum.Ended!.Value, sum.Began, recording.Alive);
            RecordedCall message = Assert.Single(recording.Messages);
            Assert.Equal($"{(recording.Rank == 0 ? "Send to rank 1" : "Recv from rank 0")} (float32 × 3, tag 5)", message.Description);
            Assert.Equal((1 - recording.Rank, CallState.Done, sum.Line + 2 + recording.Rank), (message.Peer, message.State, message.Line));
        });
    }

    [Fact]
    public async Task A_file_can_be_read_by_its_own_description()
    {
        const int Calls = RecordLayout.Capacity + 10;
        var options = new ProcessGroupOptions { FlightRecorderDirectory = directory };
        await using (ProcessGroup group = await ProcessGroup.InitializeAsync(options))
        {
            for (int i = 1; i <= Calls; i++) group.Broadcast(new long[i].AsSpan());
        }

        byte[] bytes = ReadFirst();
        using JsonDocument description = JsonDocument.Parse(bytes.AsMemory(0, Array.IndexOf(bytes, (byte)'\n')));
        JsonElement root = description.RootElement;
        Assert.Equal(Calls, Read("rank_record", 0)["calls"]);
        Dictionary<string, long>[] records = [.. Enumerable.Range(0, RecordLayout.Capacity).Select(index => Read("calls", index))];
        Assert.Equal(
            Enumerable.Range(11, RecordLayout.Capacity).Select(static number => (long)number),
            records.Select(static record => record["count"]).Order());
        Assert.All(records, record =>
        {
            Assert.Equal("Broadcast", root.GetProperty("collectives").GetProperty($"{record["collective"]}").GetString());
            Assert.Equal("Int64", root.GetProperty("types").GetProperty($"{record["type"]}").GetString());
            Assert.Equal("Done", root.GetProperty("states").GetProperty($"{record["state"]}").GetString());
            Assert.EndsWith("FlightRecorderTests.cs", NameAt(record["file"]), StringComparison.Ordinal);
            Assert.True(record["ended"] >= record["began"]);
        });
        Assert.Equal(10, FlightRecording.Read(First).Dropped);

        Dictionary<string, long> Read(string table, int index)
        {
            JsonElement place = root.GetProperty(table);
            int at = place.GetProperty("offset").GetInt32() + (index * place.GetProperty("bytes").GetInt32());
            var values = new Dictionary<string, long>();
            foreach (string field in place.GetProperty("fields").GetString()!.Split(' '))
            {
                string[] parts = field.Split(':');
                int length = int.Parse(parts[1].AsSpan(1), null) / 8;
                byte[] wide = new byte[8];
                bytes.AsSpan(at, length).CopyTo(wide);
                values.Add(parts[0], BinaryPrimitives.ReadInt64LittleEndian(wide));
                at += length;
            }

            Assert.Equal(0, (at - place.GetProperty("offset").GetInt32()) % place.GetProperty("bytes").GetInt32());
            return values;
        }

        string NameAt(long offset)
        {
            int at = root.GetProperty("names").GetProperty("offset").GetInt32() + (int)offset;
            return Encoding.UTF8.GetString(bytes, at + 2, BinaryPrimitives.ReadUInt16LittleEndian(bytes.AsSpan(at)));
        }
    }

    [Fact]
    public void Who_takes_the_place_of_a_killed_process_keeps_its_calls_and_tells_that_they_failed()
    {
        var signature = new CallSignature { Code = CollectiveCode.Barrier, Sequence = 7 };
        Open(isSuccessor: false).Of("world", 0, [0, 1]).Begin(signature, "killed.cs", 1);
        RecorderFile successor = Open(isSuccessor: true);
        successor.Of("world", 1, [0, 1]).Begin(signature, "successor.cs", 2);
        FlightRecording recording = FlightRecording.Read(First);
        Assert.Equal([CallState.Failed, CallState.Running], recording.Entries.Select(static call => call.State));
        Assert.Equal(["killed.cs:1", "successor.cs:2"], recording.Entries.Select(static call => call.Site));
        Assert.True(recording is { Ending: null, IsRunning: true });
        successor.Explain("InvalidOperationException: out of luck");
        successor.Leave();
        Assert.Equal("InvalidOperationException: out of luck", FlightRecording.Read(First).Ending);
    }

    [Fact]
    public void Large_groups_keep_their_names_and_ranks_over_many_generations()
    {
        int[] processes = [.. Enumerable.Range(0, 4000), .. Enumerable.Range(2001, 100).Select(static half => 2 * half)];
        RecorderFile file = Open(isSuccessor: false);
        for (int generation = 0; generation <= 20; generation++) file.Of("world", generation, processes).Begin(default, "large.cs", 1);
        file.Leave();
        RecordedGroup group = FlightRecording.Read(First).Entries[^1].Group;
        Assert.Equal(("world", 20), (group.Name, group.Generation));
        Assert.Equal(processes, group.Processes);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public void A_planted_link_is_replaced_and_not_followed_and_only_the_user_reads_the_file()
    {
        string victim = Path.Combine(directory, "victim");
        File.WriteAllBytes(victim, new byte[RecordLayout.Length]);
        File.CreateSymbolicLink(First, victim);
        Open(isSuccessor: true).Leave();
        Assert.All(File.ReadAllBytes(victim), static value => Assert.Equal(0, value));
        Assert.Null(new FileInfo(First).LinkTarget);
        if (!OperatingSystem.IsWindows()) Assert.Equal(UnixFileMode.UserRead | UnixFileMode.UserWrite, File.GetUnixFileMode(First));
    }

    [Fact]
    public void Without_a_directory_it_becomes_a_file_whose_name_nobody_can_know()
    {
        RecorderFile memory = RecorderFile.Open(null, 3, 4, "host", isSuccessor: false, NullLogger.Instance);
        string[] paths = [memory.Save(), memory.Save()];
        Assert.NotEqual(paths[0], paths[1]);
        Assert.Equal(3, FlightRecording.Read(paths[0]).Rank);
        foreach (string path in paths) File.Delete(path);
    }

    [Theory]
    [InlineData(0, "is not a flight recorder")]
    [InlineData(100, "is not a flight recorder")]
    [InlineData(40_000, "is truncated after 40000 of")]
    public void What_is_cut_or_foreign_is_named(int length, string error)
    {
        Open(isSuccessor: false).Leave();
        string folder = Directory.CreateDirectory(Path.Combine(directory, "cut")).FullName;
        string cut = Path.Combine(folder, Path.GetFileName(First));
        File.WriteAllBytes(cut, ReadFirst()[..length]);
        Assert.Contains(error, Assert.Throws<InvalidDataException>(() => FlightRecording.Read(cut)).Message, StringComparison.Ordinal);
        string? told = null;
        Assert.Empty(FlightRecording.ReadAll(folder, message => told = message));
        Assert.Contains(cut, told, StringComparison.Ordinal);
    }

    // The file is still mapped, so Windows admits only a reader that shares writing.
    private byte[] ReadFirst() => BoundedFile.ReadAllBytes(First, RecordLayout.Length);

    private RecorderFile Open(bool isSuccessor) =>
        RecorderFile.Open(directory, 0, 2, Environment.MachineName, isSuccessor, NullLogger.Instance);
}
