using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Tasks;
using static System.FormattableString;
using static Skein.Cli.Tests.AnomalyTests;

namespace Skein.Cli.Tests;

/// <summary>Detectors whose own rows contain anomalies.</summary>
public sealed class AnomalySpikeTests(Detector files) : IClassFixture<Detector>
{
    // The first spike is trained on, and the others are held out.
    private static readonly int[] Spikes = [30, 80, 95];

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_short_series_flags_its_own_spikes()
    {
        string data = WriteSeries(Spikes);
        string run = files.PathOf("own-spikes");
        (_, _, string[] notes) = await InProcess.RunAsync(
            "train", data, "--task", "anomaly", "--time-column", "day", "--epochs", "40", "--run-dir", run);
        Dictionary<string, string>[] rows = await PredictAsync(run, data);

        Assert.Equal(Spikes, Enumerable.Range(0, rows.Length).Where(day => rows[day]["prediction"] == "true"));
        Assert.Contains(notes, static note => note.Contains("3 outliers", StringComparison.Ordinal));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(false)]
    [InlineData(true)]
    public void Only_spikes_lower_the_threshold_and_equally_on_any_number_of_ranks(bool hasSpikes)
    {
        string file = WriteSeries(hasSpikes ? Spikes : []);
        var options = new TaskOptions { Data = file, Goal = "anomaly", TimeColumn = "day", MaxSmallRows = 10 };
        using TaskData all = Load(options);
        using var model = all.CreateModel(AnomalyTask.Model);
        model.eval();
        float threshold = Calibrate(options);

        var heldOut = new ScoreHistogram(((DetectorModel)model).CalibratedOn!.Count());
        Assert.Equal(hasSpikes, threshold < AnomalySettings.ThresholdOf(Calibration.Apply(all.Describe(AnomalyTask.Model), heldOut)));
        Assert.All(ThreadGroup.Run(3, group => Calibrate(options with { Group = group })), found => Assert.Equal(threshold, found));

        float Calibrate(TaskOptions job)
        {
            using TaskData data = Load(job);
            var context = new ScoreContext(data, data.Describe(AnomalyTask.Model), model, job.Group);
            return AnomalySettings.ThresholdOf(data.Task.Calibrate(context));
        }
    }

    [Theory]
    [InlineData(300, 0.04)]
    [InlineData(1000, 0.012)]
    public void Only_the_end_of_a_heavy_tail_counts_as_outliers(int rows, double greatestShare)
    {
        // The share 1 / x of these scores exceeds x, so 5 % exceed ten times the median.
        var scores = new ScoreHistogram();
        for (int row = 1; row <= rows; row++) scores.Add((float)rows / row);

        Assert.InRange(1 / scores.OutlierLimit(0.01), 0.01, greatestShare);
    }

    [Theory]
    [InlineData(3, "label,sales,shop")]
    [InlineData(4, "sales,shop")]
    public void A_category_that_names_its_rows_is_left_out(int rules, string inputs)
    {
        IEnumerable<string> rows = Enumerable.Range(0, 30).Select(static row => $"w{row},{row * row % 23}.5,s{row % 3}");
        string file = files.Write("named.csv", rows, "label,sales,shop");
        TablePlan plan = new AnomalyTask().PlanTable(new() { Data = file, DataRules = rules });
        TablePreprocessor fitted = PreparedTable.Prepare(plan, new(Table.Open(file)), ReadingGroup.Alone).Preprocessor;

        Assert.Equal(inputs.Split(','), fitted.Columns.Select(static column => column.Name));
    }

    private static TaskData Load(TaskOptions options)
    {
        TaskData data = new AnomalyTask().Prepare(options);
        Assert.True(data.LoadAsync(CancellationToken.None).AsTask().Wait(TimeSpan.FromMinutes(2), CancellationToken.None));
        return data;
    }

    private string WriteSeries(int[] spikes)
    {
        var random = new Random(1);
        double[] values = [.. Enumerable.Range(0, 100).Select(_ => 50 + random.NextDouble())];
        foreach (int day in spikes) values[day] += 3;
        return files.Write("series.csv", values.Select(static (value, day) => Invariant($"{day},{value:F3}")), "day,use");
    }
}
