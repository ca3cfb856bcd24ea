using System.Text.Json;
using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Data.Tables.Writing;
using Skein.Data.Tests;
using Skein.Jobs.Resolving;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>The parts of a job that divide rows for every task: the exchange, the hosts, and the folder of predictions.</summary>
public sealed class DividedJobTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-divided-").FullName;

    private string Output => Path.Combine(folder, "out.csv");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void An_exchange_delivers_arrays_of_any_length() => Ranks.Run(3, TransportKind.Tcp, static group =>
    {
        long[][] received = SharedReading.Of(group).Exchange<long>([.. Enumerable.Range(0, 3).Select(to => Message(group.Rank, to))]);

        Assert.All(received, (values, from) => Assert.True(values.SequenceEqual(Message(from, group.Rank))));

        // One message takes three rounds.
        static long[] Message(int from, int to) =>
            [.. Enumerable.Range(0, (from, to) is (0, 2) ? 1_500_000 : from * to).Select(at => (at * 9L) + (from * 3) + to)];
    });

    [Fact]
    public void All_ranks_throw_the_first_error_in_the_data() => Assert.All(
        Ranks.Outcomes(3, TransportKind.Tcp, static group =>
            SharedReading.Of(group).Together(() => group.Rank == 0 ? 0 : throw new InvalidDataException($"line {group.Rank}"))),
        static error => Assert.Equal("line 1", Assert.IsType<InvalidDataException>(error).Message));

    [Fact]
    public void Hosts_may_have_different_numbers_of_consecutive_ranks()
    {
        Assert.Equal([(0, 2), (1, 2), (0, 1), (0, 1)], Enumerable.Range(0, 4).Select(static rank => HostData.PlaceOf(rank, [0, 1, 0, 0])));
        Assert.Throws<UsageException>(static () => HostData.PlaceOf(0, [0, 0, 1, 1]));
    }

    [Fact]
    public void Programs_with_equal_rows_count_as_one_host() => Ranks.Run(3, TransportKind.Tcp, static group =>
    {
        string rows = group.Rank < 2 ? "north" : "south";
        Assert.Equal(group.Rank < 2 ? (group.Rank, 2) : (0, 1), HostData.GroupOf(group, isLocal: true, rows).Peers);
        Assert.Throws<UsageException>(() => HostData.GroupOf(group, isLocal: false, rows));
    });

    [Fact]
    public void New_parts_replace_all_earlier_ones_unless_a_rank_fails()
    {
        File.WriteAllText(Output, "of one process");
        WriteParts(3, static _ => "first");
        WriteParts(2, static _ => "second");
        Assert.Throws<InvalidDataException>(() => WriteParts(3, static rank => rank < 2 ? "third" : throw new InvalidDataException()));

        Assert.Equal([Output], Directory.GetFileSystemEntries(folder));
        Assert.Equal(["part-00000.csv", "part-00001.csv"], Directory.GetFiles(Output).Select(Path.GetFileName).Order());
        Assert.Equal(["second", "second"], Directory.GetFiles(Output).Select(File.ReadAllText));
        File.WriteAllText(Path.Combine(Output, "notes.txt"), "");
        Assert.Throws<ArgumentException>(() => PartFolder.Check(Output));

        void WriteParts(int ranks, Func<int, string> content) => ThreadGroup.Run(ranks, group => PartFolder.Write(Output, group, part =>
        {
            File.WriteAllText(part, content(group.Rank));
            return 1;
        }, static notice => Assert.Fail(notice.Text)));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(null)]
    [InlineData("1:2", Traits = ["Duration", "Long"])]
    public async Task Bad_data_that_launched_workers_find_is_thrown_and_leaves_no_run(string? elastic)
    {
        string run = Path.Combine(folder, "run");
        var job = new JobSpec { Workload = TaskSamples.Table(folder), Target = "typo", Workers = 2, Elastic = elastic, RunDirectory = run };

        var error = await Assert.ThrowsAsync<UsageException>(() => NewTaskTests.TrainAsync(job));

        Assert.Contains("'typo'", error.Message, StringComparison.Ordinal);
        Assert.False(Directory.Exists(run));
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_export_does_not_take_a_split_of_one_hosts_files_for_the_held_out_rows()
    {
        (string data, string run) = (TaskSamples.Table(folder), Path.Combine(folder, "run"));
        await NewTaskTests.TrainAsync(new() { Workload = data, Target = "label", MaxSteps = 1, LocalData = true, RunDirectory = run });

        JsonElement export = await NewTaskTests.JsonAsync("export", run, "--output", Path.Combine(folder, "model.onnx"));

        Assert.Equal(0, export.GetProperty("rows").GetInt32());
        Assert.Matches("--local-data.*--calibration-data", export.GetProperty("notices").GetRawText());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Notices_count_the_rows_of_all_ranks_and_an_error_names_its_line()
    {
        string run = Path.Combine(folder, "run");
        await NewTaskTests.TrainAsync(new() { Workload = TaskSamples.Table(folder), Target = "label", MaxSteps = 1, RunDirectory = run });
        string[] rows = ["x,y", .. Enumerable.Range(0, 30).Select(static row => row % 10 == 5 ? "9000,1" : $"{row},1")];
        (string good, string bad) = (TaskSamples.Lines(folder, "new.csv", rows), TaskSamples.Lines(folder, "bad.csv", [.. rows, "oops,1"]));
        using Predictor predictor = TrainedModel.LoadPredictor(run);

        Ranks.Run(3, TransportKind.Tcp, group =>
        {
            List<string> notices = [];
            Assert.Equal(30, group.Predict(predictor, good, Output, new() { Notice = notices.Add }));
            Assert.Contains("'x' has 3 values", Assert.Single(notices), StringComparison.Ordinal);
            Assert.Matches(@"bad\.csv.*\b32\b", Assert.Throws<InvalidDataException>(() => group.Predict(predictor, bad, Output)).Message);
        });
    }
}
