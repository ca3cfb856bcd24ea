using System.Globalization;
using System.Text.Json;
using Skein.Export;
using Skein.Jobs.Records;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Training on a program's records gives the model of the same rows in a CSV file.</summary>
[Trait("Tier", "Full")]
public sealed class TableTrainingTests : IDisposable
{
    private static readonly JobRunner Tool = new() { Command = ["dotnet", Path.Combine(AppContext.BaseDirectory, "Skein.Cli.dll")] };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-records-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Run => Path.Combine(folder, "run");

    private JobSpec Job => new() { Target = "Fraud", MaxSteps = 30, RunDirectory = Run };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("mlp")]
    [InlineData("linear")]
    [InlineData("trees")]
    public async Task Records_that_can_be_read_once_train_and_predict_as_a_file_does_in_any_culture(string name)
    {
        JobSpec job = Job with { Model = name };
        string expected = await TrainOnFileAsync(job);
        var german = (CultureInfo)CultureInfo.InvariantCulture.Clone();
        (german.NumberFormat.NumberDecimalSeparator, german.NumberFormat.NumberGroupSeparator) = (",", ".");
        CultureInfo.CurrentCulture = german;
        var queue = new Queue<Claim>(Claim.All);
        var steps = new Steps();

        using TableModel model = await new JobRunner { Progress = steps }.TrainAsync(Drain(), job, Token);

        Assert.Equal(expected, model.Summary!.ParameterChecksum);
        Assert.Equal(model.Summary.Steps, steps.Last);
        Assert.Same(german, CultureInfo.CurrentCulture);
        string output = Path.Combine(folder, "predictions.jsonl");
        using (var file = Workloads.TrainedModel.LoadPredictor(Run)) file.Predict(Claim.WriteCsv(folder), output);
        Assert.Equal(
            File.ReadLines(output).Select(static line => JsonElement.Parse(line).GetProperty("probability_true").GetDouble()),
            model.PredictMany<Verdict>(Claim.All).Select(static verdict => verdict.ProbabilityTrue));

        IEnumerable<Claim> Drain()
        {
            while (queue.TryDequeue(out Claim? claim)) yield return claim;
        }
    }

    [Fact]
    public async Task A_recommender_takes_a_history_and_returns_typed_items()
    {
        Guid[] items = [.. Enumerable.Range(1, 30).Select(static item => new Guid(item, 0, 0, new byte[8]))];
        var purchases = Enumerable.Range(0, 400).Select(row => new { User = row / 8, Item = items[(row / 8 % 3 * 10) + (row * 7 % 10)] });
        var job = new JobSpec { Task = "recommend", UserColumn = "User", ItemColumn = "Item", RunDirectory = Run };
        using TableModel model = await TrainLikeFileAsync(purchases, job, "User,Item", static row => $"{row.User},{row.Item}");

        var history = items[..8].Select(static item => new { User = 999, Item = item });
        IReadOnlyList<Offer> offers = model.PredictMany<Offer>(history, new() { Top = 2 });

        Assert.Equal([(999, 1), (999, 2)], offers.Select(static offer => (offer.User, offer.Rank)));
        Assert.Equal(items[8..10], offers.Select(static offer => offer.Item).Order());
    }

    [Fact]
    public async Task A_forecast_continues_each_series_with_typed_dates()
    {
        var first = new DateOnly(2024, 1, 1);
        var sales = Enumerable.Range(0, 200)
            .Select(row => new { Via = (Channel)(row % 2), Day = first.AddDays(row / 2), Sold = (row % 2 * 100) + (row / 2 % 7 * 10) });
        var job = new JobSpec { Task = "forecast", Target = "Sold", TimeColumn = "Day", GroupColumn = "Via", RunDirectory = Run };
        using TableModel model = await TrainLikeFileAsync(
            sales, job with { Horizon = 2 }, "Via,Day,Sold",
            static row => FormattableString.Invariant($"{row.Via},{row.Day:O},{row.Sold}"));

        IReadOnlyList<Outlook> days = model.PredictMany<Outlook>(sales.Where(static row => row.Via == Channel.Phone));

        Assert.Equal([(Channel.Phone, first.AddDays(100)), (Channel.Phone, first.AddDays(101))], days.Select(static d => (d.Via, d.Day)));
        Assert.InRange(days[0].Prediction, 115, 125);
        Assert.InRange(days[1].Prediction, 125, 135);
    }

    [Fact]
    public async Task A_detector_flags_a_strange_record()
    {
        var readings = Enumerable.Range(0, 300).Select(static row => new { Load = row * 37 % 100, Heat = (row * 37 % 100) + (row % 7) });
        var job = new JobSpec { Task = "anomaly", MaxSteps = 60, RunDirectory = Run };
        using TableModel model = await TrainLikeFileAsync(readings, job, "Load,Heat", static row => $"{row.Load},{row.Heat}");

        Assert.True(model.Predict<bool>(new { Load = 5, Heat = 900 }));
        Assert.False(model.Predict<bool>(new { Load = 50, Heat = 53 }));
    }

    [Fact]
    public async Task A_blend_predicts_an_enum()
    {
        var rows = Enumerable.Range(0, 90).Select(static row => new { X = (row % 3 * 100) + (row / 3), Via = (Channel)(row % 3) });
        var job = new JobSpec { Target = "Via", Model = "auto", MaxSteps = 2, RunDirectory = Run };
        using TableModel model = await TrainLikeFileAsync(rows, job, "X,Via", static row => $"{row.X},{row.Via}");
        Assert.Equal(Channel.Broker, model.Predict<Channel>(new { X = 215 }));
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_model_predicts_is_exported_and_loads_again_and_its_rows_are_private_until_it_is_disposed()
    {
        string rows;
        using (TableModel trained = await new JobRunner().TrainAsync(Claim.All.ToAsyncEnumerable(), Job with { Model = "trees" }, Token))
        {
            rows = JobSpec.Load(Path.Combine(Run, "job.json")).Workload!;
            if (!OperatingSystem.IsWindows()) Assert.Equal(UnixFileMode.UserRead | UnixFileMode.UserWrite, File.GetUnixFileMode(rows));
            ModelExportResult export = await ModelExporter.ExportAsync(trained.Path, Path.Combine(folder, "claims.onnx"));
            Assert.Equal(trained.Summary!.TestMetrics!["accuracy"], export.Metrics.Export["accuracy"], 1e-9);
        }

        Assert.False(File.Exists(rows));
        using var model = TableModel.Load(Run);
        Assert.True(model.Predict<bool>(Claim.All[0] with { Amount = 900 }));
        var unlabeled = new { amount = 5, channel = "Web", filed = DateTime.UnixEpoch, age = (int?)null, town = "Oslo" };
        Assert.False(model.Predict<bool>(unlabeled));
        Assert.Empty(model.PredictMany<bool>(Array.Empty<Claim>()));
        double accuracy = model.PredictMany<bool>(Claim.All).Zip(Claim.All).Average(static one => one.First == one.Second.Fraud ? 1 : 0);
        Assert.InRange(accuracy, 0.95, 1);
        Assert.Equal(accuracy, model.Evaluate(Claim.All).Metrics["accuracy"], 1e-9);
        MessageAssert.Names("'Amount'", Assert.Throws<UsageException>(() => model.Predict<bool>(new { Age = 1 })).Message);
        MessageAssert.Names("Channel", Assert.Throws<UsageException>(() => model.Predict<Channel>(unlabeled)).Message);
        Assert.Throws<UsageException>(() => TableModel.Load(folder));
    }

    [Fact]
    public async Task A_cancelled_job_resumes_to_the_result_of_the_file()
    {
        JobSpec job = Job with { CheckpointEvery = 5 };
        string expected = await TrainOnFileAsync(job);
        using var stop = new CancellationTokenSource();
        var runner = new JobRunner { Progress = new Steps { Reached = (12, stop.Cancel) } };
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => runner.TrainAsync(Claim.All, job, stop.Token));

        job = job with { Resume = true };
        using TableModel model = await new JobRunner().TrainAsync(Claim.All, job, Token);

        Assert.InRange(model.Summary!.ResumedFromStep!.Value, 12, 13);
        Assert.Equal(expected, model.Summary.ParameterChecksum);
    }

    [Fact]
    public async Task Refused_jobs_name_the_row_or_option_and_leave_no_file()
    {
        var runner = new JobRunner();
        await RefusedAsync("the data…'Fraudulent'", runner.TrainAsync(Claim.All, Job with { Target = "Fraudulent" }, Token));
        await RefusedAsync("row 2…'Town'", runner.TrainAsync(Claim.All, Job with { Columns = ["Town:number"] }, Token));
        await RefusedAsync("row 161…null", runner.TrainAsync(Claim.All.Append(null), Job, Token));
        await RefusedAsync("no rows", runner.TrainAsync(Array.Empty<Claim>(), Job, Token));
        await RefusedAsync("Int32", runner.TrainAsync(Enumerable.Range(0, 9), Job, Token));
        await RefusedAsync("Separator", runner.TrainAsync(Claim.All, Job with { Separator = ";" }, Token));
        await Assert.ThrowsAsync<IOException>(() => runner.TrainAsync(Claim.All.Select<Claim, Claim>(Fail), Job, Token));
        Assert.Empty(Directory.GetFileSystemEntries(folder));

        static Claim Fail(Claim claim) => throw new IOException("the source has failed");

        static async Task RefusedAsync(string names, Task training) =>
            MessageAssert.Names(names, (await Assert.ThrowsAsync<UsageException>(() => training)).Message);
    }

    [Fact]
    public void The_rows_of_a_killed_program_are_deleted_by_the_next_but_those_in_use_are_kept()
    {
        using var used = new RowsFile();
        used.Create().Dispose();
        string abandoned = Path.Combine(Path.GetDirectoryName(used.FullPath)!, $"{Guid.NewGuid():N}.csv");
        File.WriteAllText(abandoned, "a\n1\n");

        new RowsFile().Dispose();

        Assert.Equal((true, false), (File.Exists(used.FullPath), File.Exists(abandoned)));
    }

    [Fact]
    public async Task Workers_are_processes_of_this_program_with_the_result_of_the_tool()
    {
        JobSpec job = Job with { Workers = 2 };
        var steps = new Steps();
        using TableModel model = await new JobRunner { Progress = steps }.TrainAsync(Claim.All, job, Token);

        Assert.Equal((2, 30), (model.Summary!.WorldSize, steps.Last));
        Assert.Equal(await TrainOnFileAsync(job), model.Summary.ParameterChecksum);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Cancelling_stops_the_workers_and_deletes_the_rows()
    {
        using var stop = new CancellationTokenSource();
        var runner = new JobRunner { Progress = new Steps { Reached = (1, stop.Cancel) } };
        // Pruning turns early stopping off.
        JobSpec job = Job with { Workers = 2, MaxSteps = null, Epochs = 1_000_000, Sparsity = 0.5 };
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => runner.TrainAsync(Claim.All, job, stop.Token));
        Assert.False(File.Exists(JobSpec.Load(Path.Combine(Run, "job.json")).Workload));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2, Traits = ["Duration", "Long"])]
    public async Task A_failure_is_the_same_exception_on_any_number_of_workers(int workers)
    {
        JobSpec job = Job with { Workers = workers, Optimizer = "sgd", LearningRate = 1e30 };
        var error = await Assert.ThrowsAsync<JobFailedException>(() => new JobRunner().TrainAsync(Claim.All, job, Token));
        MessageAssert.Names("loss…LearningRate", error.Message);
    }

    private async Task<string> TrainOnFileAsync(JobSpec job, string? file = null)
    {
        job = job with { Workload = file ?? Claim.WriteCsv(folder), RunDirectory = Path.Combine(folder, "file") };
        return (await Tool.RunAsync(job, Token)).Summary!.ParameterChecksum;
    }

    private async Task<TableModel> TrainLikeFileAsync<T>(IEnumerable<T> rows, JobSpec job, string header, Func<T, string> lineOf)
    {
        string expected = await TrainOnFileAsync(job, TaskSamples.Lines(folder, "rows.csv", rows.Select(lineOf).Prepend(header)));
        TableModel model = await new JobRunner().TrainAsync(rows, job, Token);
        Assert.Equal(expected, model.Summary!.ParameterChecksum);
        return model;
    }

    private sealed record Outlook(Channel Via, DateOnly Day, decimal Prediction, decimal Lower, decimal Upper);

    private sealed record Offer(int User, int Rank, Guid Item, float Score);

    private sealed record Verdict(bool Prediction, double ProbabilityTrue);

    private sealed class Steps : IProgress<JobProgress>
    {
        public long Last { get; private set; }

        public (long Step, Action? Act) Reached { get; init; }

        public void Report(JobProgress value)
        {
            if ((Last = value.Step) >= Reached.Step) Reached.Act?.Invoke();
        }
    }
}
