using System.Collections.Concurrent;
using System.Globalization;
using Skein.Cli.Tests.Faults;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>After a stop, a program's next call returns the model that an undisturbed call on its rows returns.</summary>
[Trait("Tier", "Full")]
public sealed class RepeatedCallTests : IDisposable
{
    private const int StopStep = 7;
    private const string NewRun = "so a new run starts";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-repeated-").FullName;
    private readonly ConcurrentQueue<string> log = new();

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Run => Path.Combine(folder, "run");

    private JobRunner Runner => new() { Logger = new LineWatch(log.Enqueue) };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("trees", false, null)]
    [InlineData("trees", true, 5)]
    [InlineData("mlp", false, null)]
    [InlineData("mlp", false, 5)]
    [InlineData("mlp", true, null)]
    public async Task The_same_rows_resume_from_the_step_of_the_stop(string model, bool resume, int? every)
    {
        JobSpec job = Job(model) with { Resume = resume, CheckpointEvery = every };
        await StopAsync((runner, token) => runner.TrainAsync(Rows(300), job, token));

        using TableModel resumed = await Runner.TrainAsync(Rows(300), job, Token);

        Assert.InRange(resumed.Summary!.ResumedFromStep ?? 0, StopStep, StopStep + 1);
        Assert.Equal(await TrainUndisturbedAsync(Rows(300), job), resumed.Summary.ParameterChecksum);
    }

    [Theory]
    [InlineData("trees", true, 5)]
    [InlineData("trees", false, null)]
    [InlineData("mlp", false, 5)]
    [InlineData("mlp", true, null)]
    public async Task Other_rows_start_again_and_the_previous_model_stays_until_then(string model, bool resume, int? every)
    {
        JobSpec job = Job(model) with { Resume = resume, CheckpointEvery = every };
        Row probe = Rows(1).Single();
        double first;
        using (TableModel trained = await Runner.TrainAsync(Rows(200), job, Token)) first = trained.Predict<double>(probe);
        await StopAsync((runner, token) => runner.TrainAsync(Rows(300), job, token));
        using (var previous = TableModel.Load(Run)) Assert.Equal(first, previous.Predict<double>(probe));
        log.Clear();

        // As many rows as before, with one other value.
        Row[] changed = [probe with { Cost = 5000 }, .. Rows(300).Skip(1)];
        using TableModel again = await Runner.TrainAsync(changed, job, Token);

        Assert.Null(again.Summary!.ResumedFromStep);
        Assert.Single(log, static line => line.Contains(NewRun, StringComparison.Ordinal));
        Assert.Equal(await TrainUndisturbedAsync(changed, job), again.Summary.ParameterChecksum);
    }

    [Theory]
    [InlineData("trees")]
    [InlineData("mlp")]
    public async Task Other_options_without_Resume_start_again(string model)
    {
        JobSpec job = Job("mlp") with { CheckpointEvery = 5 };
        await StopAsync((runner, token) => runner.TrainAsync(Rows(300), job, token));
        JobSpec deployed = Job(model) with { CheckpointEvery = 5, MaxSteps = 15 };

        using TableModel again = await Runner.TrainAsync(Rows(300), deployed, Token);

        MessageAssert.Names("options changed", Assert.Single(log, static line => line.Contains(NewRun, StringComparison.Ordinal)));
        Assert.Equal(await TrainUndisturbedAsync(Rows(300), deployed), again.Summary!.ParameterChecksum);
    }

    [Fact]
    public async Task Other_options_with_Resume_are_refused_with_advice_that_works()
    {
        JobSpec job = Job("trees") with { Resume = true };
        await StopAsync((runner, token) => runner.TrainAsync(Rows(300), job, token));
        JobSpec fewer = job with { Trees = 5 };

        var refusal = await Assert.ThrowsAsync<UsageException>(() => Runner.TrainAsync(Rows(300), fewer, Token));
        using TableModel again = await Runner.TrainAsync(Rows(300), fewer with { Resume = false }, Token);

        MessageAssert.Names("omit Resume to start again", refusal.Message);
        Assert.Equal(await TrainUndisturbedAsync(Rows(300), fewer), again.Summary!.ParameterChecksum);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_job_resumes_only_if_its_initial_model_is_still_the_same(bool isReplaced)
    {
        JobSpec initial = Job("mlp") with { RunDirectory = Path.Combine(folder, "initial") };
        (await Runner.TrainAsync(Rows(300), initial, Token)).Dispose();
        JobSpec job = Job("mlp") with { InitFrom = initial.RunDirectory };
        await StopAsync((runner, token) => runner.TrainAsync(Rows(300), job, token));
        if (isReplaced) (await Runner.TrainAsync(Rows(300), initial with { MaxSteps = 10 }, Token)).Dispose();

        using TableModel again = await Runner.TrainAsync(Rows(300), job, Token);

        Assert.Equal(isReplaced, again.Summary!.ResumedFromStep is null);
        Assert.Equal(await TrainUndisturbedAsync(Rows(300), job), again.Summary.ParameterChecksum);
    }

    [Fact]
    public async Task A_raised_limit_trains_again_after_a_run_that_kept_no_checkpoint()
    {
        JobSpec job = Job("trees") with { Resume = true };
        (await Runner.TrainAsync(Rows(300), job, Token)).Dispose();

        using TableModel longer = await Runner.TrainAsync(Rows(300), job with { Trees = 25 }, Token);

        Assert.Equal(await TrainUndisturbedAsync(Rows(300), job with { Trees = 25 }), longer.Summary!.ParameterChecksum);
    }

    [Theory]
    [InlineData(300, 1, 0)]
    [InlineData(310, 2, 1)]
    public async Task Finished_folds_are_kept_only_for_the_same_rows(int rows, int firstFolds, int newRuns)
    {
        JobSpec job = Job("trees") with { Folds = 3 };
        using var shutdown = new CancellationTokenSource();
        var stopping = new JobRunner { Logger = new LineWatch(CancelAfterFirstFold) };
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => stopping.TrainAsync(Rows(300), job, shutdown.Token));

        using TableModel again = await Runner.TrainAsync(Rows(rows), job, Token);

        Assert.Equal(firstFolds, log.Count(static line => line.StartsWith("fold 1 of 3", StringComparison.Ordinal)));
        Assert.Equal(newRuns, log.Count(static line => line.Contains(NewRun, StringComparison.Ordinal)));
        Assert.Equal(await TrainUndisturbedAsync(Rows(rows), job), again.Summary!.ParameterChecksum);

        void CancelAfterFirstFold(string line)
        {
            log.Enqueue(line);
            if (line.StartsWith("fold 1 of 3", StringComparison.Ordinal)) shutdown.Cancel();
        }
    }

    [Theory]
    [InlineData(null)]
    [InlineData(5)]
    public async Task The_same_file_resumes(int? every)
    {
        JobSpec job = Job("trees") with { CheckpointEvery = every };
        await StopAsync((runner, token) => runner.TrainAsync(WriteFile(300), job, token));

        using TableModel resumed = await Runner.TrainAsync(WriteFile(300), job, Token);

        Assert.Equal(StopStep, resumed.Summary!.ResumedFromStep);
        Assert.Equal(await TrainUndisturbedAsync(Rows(300), job), resumed.Summary.ParameterChecksum);
    }

    [Fact]
    public async Task A_changed_file_starts_again_if_nobody_has_asked_for_checkpoints()
    {
        JobSpec job = Job("trees");
        await StopAsync((runner, token) => runner.TrainAsync(WriteFile(300), job, token));

        using TableModel again = await Runner.TrainAsync(WriteFile(310), job, Token);

        Assert.Equal(await TrainUndisturbedAsync(Rows(310), job), again.Summary!.ParameterChecksum);
    }

    [Theory]
    [InlineData(true, typeof(JobFailedException))]
    [InlineData(false, typeof(UsageException))]
    public async Task A_changed_file_is_refused_and_resumes_once_it_is_restored(bool resume, Type refusal)
    {
        JobSpec job = Job("trees") with { Resume = resume, CheckpointEvery = 5 };
        await StopAsync((runner, token) => runner.TrainAsync(WriteFile(300), job, token));

        Exception error = await Assert.ThrowsAsync(refusal, () => Runner.TrainAsync(WriteFile(310), job, Token));
        using TableModel restored = await Runner.TrainAsync(WriteFile(300), job, Token);

        MessageAssert.Names("resume with the same data", error.Message);
        Assert.Equal(StopStep, restored.Summary!.ResumedFromStep);
    }

    [Theory]
    [InlineData("trees")]
    [InlineData("mlp")]
    public async Task A_flipped_bit_in_the_only_checkpoint_starts_again(string model)
    {
        JobSpec job = Job(model);
        await StopAsync((runner, token) => runner.TrainAsync(Rows(300), job, token));
        string part = Assert.Single(Directory.GetFiles(Path.Combine(Run, "checkpoints"), "*.safetensors", SearchOption.AllDirectories));
        byte[] bytes = await File.ReadAllBytesAsync(part, Token);
        bytes[^20] ^= 4;
        await File.WriteAllBytesAsync(part, bytes, Token);

        using TableModel again = await Runner.TrainAsync(Rows(300), job, Token);

        Assert.Null(again.Summary!.ResumedFromStep);
        MessageAssert.Names(Path.GetFileName(part), Assert.Single(log, static line => line.Contains(NewRun, StringComparison.Ordinal)));
        Assert.Equal(await TrainUndisturbedAsync(Rows(300), job), again.Summary.ParameterChecksum);
    }

    [Fact]
    public async Task A_command_does_not_replace_the_default_checkpoint_of_an_unfinished_run()
    {
        string file = WriteFile(300);
        await StopAsync((runner, token) => runner.TrainAsync(file, Job("trees"), token));
        string[] command = ["train", file, "--target", "Cost", "--model", "trees", "--trees", "20", "--run-dir", Run];

        (int code, _, string[] errors) = await InProcess.RunAsync(command);

        Assert.Equal(ExitCodes.BadUsage, code);
        MessageAssert.Names($"{Run}…step {StopStep}…--resume", errors[^1]);
        await InProcess.SucceedsAsync([.. command, "--resume"]);
        Assert.Equal(StopStep, TrainSummary.Read(Run)!.ResumedFromStep);
        await InProcess.SucceedsAsync(command);
    }

    [Fact]
    public async Task A_command_does_not_replace_the_folds_of_an_unfinished_run()
    {
        string file = WriteFile(300);
        using var shutdown = new CancellationTokenSource();
        var stopping = new JobRunner { Logger = new LineWatch(CancelAfterFirstFold) };
        await Assert.ThrowsAnyAsync<OperationCanceledException>(
            () => stopping.TrainAsync(file, Job("trees") with { Folds = 3 }, shutdown.Token));
        string[] command = ["train", file, "--target", "Cost", "--model", "trees", "--trees", "20", "--folds", "3", "--run-dir", Run];

        (int code, _, string[] errors) = await InProcess.RunAsync(command);

        Assert.Equal(ExitCodes.BadUsage, code);
        MessageAssert.Names($"{Run}…folds…--resume", errors[^1]);
        await InProcess.SucceedsAsync([.. command, "--resume"]);
        await InProcess.SucceedsAsync(command);

        void CancelAfterFirstFold(string line)
        {
            if (line.StartsWith("fold 1 of 3", StringComparison.Ordinal)) shutdown.Cancel();
        }
    }

    [Fact]
    public async Task A_programs_rows_do_not_replace_the_checkpoints_of_a_file()
    {
        JobSpec job = Job("trees") with { CheckpointEvery = 5 };
        await StopAsync((runner, token) => runner.TrainAsync(WriteFile(300), job, token));

        await Assert.ThrowsAsync<UsageException>(() => Runner.TrainAsync(Rows(310), job, Token));
        await Assert.ThrowsAsync<JobFailedException>(() => Runner.TrainAsync(Rows(310), job with { Resume = true }, Token));

        using TableModel resumed = await Runner.TrainAsync(WriteFile(300), job, Token);
        Assert.Equal(StopStep, resumed.Summary!.ResumedFromStep);
    }

    [Fact]
    public async Task A_cancelled_job_that_asks_for_checkpoints_returns_Saved()
    {
        using var shutdown = new CancellationTokenSource();
        JobSpec job = Job("mlp") with { Workload = WriteFile(300), CheckpointInterval = "10m" };

        JobResult result = await new JobRunner { Progress = new StopAt(shutdown) }.RunAsync(job, shutdown.Token);

        Assert.Equal(ExitCodes.Saved, result.ExitCode);
    }

    private static IEnumerable<Row> Rows(int count) =>
        Enumerable.Range(0, count).Select(static row => new Row(row * 7919 % 1009, row % 13, (row * 7919 % 1009) + (40 * (row % 13))));

    private static async Task StopAsync(Func<JobRunner, CancellationToken, Task<TableModel>> train)
    {
        using var shutdown = new CancellationTokenSource();
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => train(new() { Progress = new StopAt(shutdown) }, shutdown.Token));
    }

    private JobSpec Job(string model) => model == "trees"
        ? new() { Target = "Cost", Model = model, Trees = 20, RunDirectory = Run }
        : new() { Target = "Cost", Model = model, MaxSteps = 20, RunDirectory = Run };

    private string WriteFile(int count) => TaskSamples.Lines(
        folder, "rows.csv",
        Rows(count).Select(static row => string.Create(CultureInfo.InvariantCulture, $"{row.Amount},{row.Age},{row.Cost}"))
            .Prepend("Amount,Age,Cost"));

    private async Task<string> TrainUndisturbedAsync(IEnumerable<Row> rows, JobSpec job)
    {
        using TableModel model = await new JobRunner().TrainAsync(rows, job with { RunDirectory = Path.Combine(folder, "plain") }, Token);
        return model.Summary!.ParameterChecksum;
    }

    private sealed record Row(double Amount, int Age, double Cost);

    private sealed class StopAt(CancellationTokenSource shutdown) : IProgress<JobProgress>
    {
        public void Report(JobProgress value)
        {
            if (value.Step == StopStep) shutdown.Cancel();
        }
    }
}
