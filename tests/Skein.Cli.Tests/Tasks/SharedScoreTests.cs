using System.Text.Json;
using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Data.Storage;
using Skein.Jobs.Resolving;
using Skein.Jobs.Settings;
using Skein.Jobs.Specification;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests;

/// <summary>The parts of the task contract that a run on a few rows cannot show.</summary>
public sealed class SharedScoreTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-shared-score-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("amount")]
    [InlineData("rare")]
    [InlineData("kind")]
    [InlineData(null)]
    [Trait("Tier", "Full")]
    public async Task Ranks_that_each_score_a_share_get_the_result_of_all_rows(string? target)
    {
        var random = new Random(1);
        string table = TaskSamples.Lines(folder, "table.csv", Enumerable.Range(0, 1400).Select(_ => random.NextDouble())
            .Select(x => $"{x},{(10 * x) + random.NextDouble()},{x + random.NextDouble() > 1.6},{"abc"[random.Next(3)]}")
            .Prepend("x,amount,rare,kind"));
        var job = new JobSpec { Workload = table, Target = target, Task = target is null ? "anomaly" : null, ValidationSplit = 0.5 };
        PreparedJob options = JobResolver.PrepareData(JobResolver.Validate(job));
        using TaskData data = options.Data;
        await data.LoadAsync(TestContext.Current.CancellationToken);
        (ModelDescription description, TaskScore whole) = Score(ReadingGroup.Alone);

        // There are three batches, so one rank has no rows.
        Ranks.Run(4, TransportKind.InProcess, group =>
        {
            (ModelDescription calibrated, TaskScore merged) = Score(SharedReading.Of(group));
            Assert.Equal(description.ToJson(), calibrated.ToJson());
            Assert.Equal(Figures(whole), Figures(merged), static (a, b) => Math.Abs(a - b) < 1e-12);
            Assert.Equal(whole.Importance?.Columns, merged.Importance?.Columns);
        });

        (ModelDescription, TaskScore) Score(ReadingGroup peers)
        {
            // A detector keeps the scores of its rank's share, so ranks cannot share a model.
            using var model = data.CreateModel(options.Model);
            model.eval();
            var context = new ScoreContext(data, data.Describe(options.Model), model, peers);
            context = context with { Description = data.Task.Calibrate(context) };
            return (context.Description, data.Task.Score(context));
        }

        static double[] Figures(TaskScore score) =>
            [score.Rows, .. score.Metrics.Values, .. score.BaselineMetrics!.Values, .. score.Intervals!.Values.SelectMany(ends => ends)];
    }

    [Fact]
    public async Task Ranks_whose_test_rows_differ_in_one_label_are_refused_and_skipped_rows_are_counted()
    {
        using TaskData first = await LoadAsync("a"), second = await LoadAsync("b");

        Assert.Contains(first.Report, static line => line.StartsWith("note: skipped 2 bad rows", StringComparison.Ordinal));
        Ranks.Run(2, TransportKind.InProcess, group =>
        {
            first.CheckSame(SharedReading.Of(group));
            var error = Assert.Throws<InvalidDataException>(() => (group.Rank == 0 ? first : second).CheckSame(SharedReading.Of(group)));
            MessageAssert.Names("2 held-out rows…rank 0…rank 1", error.Message);
        });

        async Task<TaskData> LoadAsync(string label)
        {
            string test = TaskSamples.Lines(folder, $"{label}.csv", ["x,y,label", "1,2,a", "3,4,", "x,6,a", $"7,8,{label}"]);
            var job = new JobSpec { Workload = TaskSamples.Table(folder), Target = "label", TestData = test, SkipBadRows = true };
            return (await WorkerData.LoadAsync(JobResolver.PrepareData(JobResolver.Validate(job)), CancellationToken.None)).Data!;
        }
    }

    [Fact]
    public void A_task_gets_every_option_alike_from_the_job_and_from_its_record()
    {
        // These two share only their names with an option: the job derives them.
        var properties = typeof(TaskOptions).GetProperties()
            .Where(static one => one.CanWrite && one.Name is not (nameof(TaskOptions.Workers) or nameof(TaskOptions.Resolved)))
            .Select(static one => (one, Option: JobOption.Find(JsonNamingPolicy.SnakeCaseLower.ConvertName(one.Name))!))
            .Where(static pair => pair.Option is not null).ToArray();
        JobSpec job = properties.Where(static pair => pair.Option.HasFlag).Index().Aggregate(new JobSpec(), static (spec, at) =>
            spec.With(at.Item.Option.Name, at.Item.Option.ValueType == typeof(bool) ? "true" : $"{at.Index + 1}"));
        job = job with { PixelRange = "-160:240", DataRules = 3 };
        job.Save(Path.Combine(folder, "job.json"));

        // A task only accepts this one: the job forms the teams and passes them to the fit.
        Assert.Equal(["--fit-workers"], TaskRegistry.Options.Except(properties.Select(static pair => pair.Option.Name)));
        foreach (TaskOptions options in (TaskOptions[])[job.ToTaskOptions(), TaskOptions.OfRun(Path.Combine(folder, "model"))])
        {
            Assert.All(properties, pair => Assert.Equal(pair.Option.ValueIn(job), pair.one.GetValue(options)));
        }
    }
}
