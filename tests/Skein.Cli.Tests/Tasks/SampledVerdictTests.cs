using Skein.Core.Notices;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Storage;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Results.Outcome;
using Skein.Training.Data;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Recommending;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Tasks;
using static System.FormattableString;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>The checks of tasks and sites that sample, on data above the sizes of their samples.</summary>
[Trait("Tier", "Full")]
public sealed class SampledVerdictTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-sampled-").FullName;
    private readonly Random random = new(1);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void A_streamed_table_keeps_its_warning_also_when_it_comes_from_the_cache()
    {
        string file = Write("t,x,y", 60_000, row => Invariant($"c{row / 3},{random.NextDouble()},{row / 3 % 500 == 0 && row % 7 > 0}"));
        var streaming = new TableStreaming { MemoryBytes = 0, Cache = new(Path.Join(folder, "cache")), Identify = static () => "" };
        int preparations = 0;

        for (int run = 0; run < 2; run++)
        {
            var table = EncodedTable.Open(Prepare, streaming);
            using var rows = table.Load(CancellationToken.None);
            Assert.IsType<StreamedRows>(rows.Train);
            Assert.Contains(table.Report.Notices, static notice => notice.Kind == NoticeCode.GroupLeakage);
        }

        Assert.Equal(1, preparations);

        PreparedTable Prepare()
        {
            preparations++;
            return new(Table.Open(file), new("y"));
        }
    }

    [Theory]
    [InlineData(500)]
    [InlineData(50_000)]
    public async Task A_detector_finds_counters_and_the_drift_of_every_second_row(int rows)
    {
        string file = Write("t,a,b,c", rows, row => Invariant(
            $"{row},{(row % 2 * 5.0 * row / rows) + random.NextDouble()},{random.NextDouble()},{row + random.NextDouble()}"));

        using TaskData data = new AnomalyTask().Prepare(new() { Data = file, TimeColumn = "t", ValidationSplit = 0.2 });
        await data.LoadAsync(CancellationToken.None);

        Assert.Equal(["a"], AnomalySettings.Of(data.Describe(AnomalyTask.Model)).Drift.Keys);
        Assert.Contains(data.Report, static line => line.Contains("keeps rising", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("13445", true)]
    [InlineData("11125", false)]
    public void Ratings_are_recognized_despite_repeated_rows(string weights, bool warns)
    {
        // The first 200 pairs occur three times.
        string file = Write("u,i,w", 40_400, row => Format(row < 40_000 ? row : row % 200));

        using TaskData data = new RecommendTask().Prepare(new() { Data = file, UserColumn = "u", ItemColumn = "i", Target = "w" });

        Assert.Equal(warns, data.Report.Any(static line => line.Contains("looks like a rating", StringComparison.Ordinal)));

        string Format(int pair) => $"u{pair / 20},i{pair % 101},{weights[pair % 5]}";
    }

    [Fact]
    public async Task A_large_run_recognizes_its_rows_or_says_that_it_cannot()
    {
        string file = Write("x,y", 400_000, static row => $"{row}.5,{row % 2}");
        using TaskData data = new TableNetworkTask().Prepare(new() { Data = file, Target = "y" });
        await data.LoadAsync(CancellationToken.None);
        TrainedSamples recorded = data.Record(ReadingGroup.Alone)!;
        recorded.Write(folder);
        var model = new InitialModel(Directory.CreateDirectory(Path.Join(folder, "model")).FullName, data.Describe("mlp"));
        using var scope = NewDisposeScope();

        Assert.InRange(recorded.Hashes.Length, 1200, 1600);
        Assert.Equal(NoticeCode.AlreadyTrained, Assert.Single(TrainedSamples.CheckScored(model, data.Splits!.Train)).Kind);
        Assert.Empty(TrainedSamples.CheckScored(model, data.Splits.Test));
        Assert.Equal(NoticeCode.ScoreCaveat, Assert.Single(TrainedSamples.CheckScored(model, data.Splits.Train.Subset([1, 2, 3]))).Kind);
    }

    [Fact]
    public void Guessing_counts_rare_classes_and_alternating_tokens()
    {
        using var scope = NewDisposeScope();
        using InMemoryDataset classes = CreateRows(static row => row is > 0 and <= 10 ? 1 : 0);
        using var tokens = new InMemoryDataset(zeros(4096, 1), arange(4096).remainder(2).unsqueeze(1));

        Assert.Equal(0.9999, Guessing.Estimate(classes)!.Accuracy, 1e-9);
        Assert.Equal(Math.Log(2), Guessing.Estimate(tokens)!.Loss, 0.01);
    }

    [Theory]
    [InlineData(0.9f, 1e-4f, "")]
    [InlineData(0.9f, 1e-7f, "RareClass")]
    [InlineData(0.1f, 1e-4f, "SiteDifference")]
    public void A_site_checks_every_class(float ofTruth, float ofRareClass, string expected)
    {
        using var scope = NewDisposeScope();
        using InMemoryDataset rows = CreateRows(static row => row is > 0 and <= 10 ? 2 : row % 2);

        IEnumerable<Notice> notices =
            ModelChecks.Run(new("y") { Labels = ["a", "b", "c"] }, new(rows, null, null), Predict, growsTrees: false);

        Assert.Equal(expected, string.Join(' ', notices.Select(static notice => notice.Kind)));

        void Predict(InMemoryDataset sample, RowAction add)
        {
            foreach ((int row, long label) in sample.Labels.data<long>().ToArray().Index())
            {
                float ofFirst = label == 0 ? ofTruth : 1 - ofTruth;
                add(row, [ofFirst, 1 - ofFirst, ofRareClass], label);
            }
        }
    }

    private static InMemoryDataset CreateRows(Func<int, long> label) =>
        new(zeros(100_000, 1), tensor(Enumerable.Range(0, 100_000).Select(label).ToArray()));

    private string Write(string header, int rows, Func<int, string> format) =>
        TaskSamples.Lines(folder, "rows.csv", Enumerable.Range(0, rows).Select(format).Prepend(header));
}
