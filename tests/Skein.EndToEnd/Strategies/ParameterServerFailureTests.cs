using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Processes of jobs with parameter servers that die: the job ends naming them, or goes on as if nothing had been.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class ParameterServerFailureTests(TrainingRuns runs) : IDisposable
{
    private const string Died = @"its connection closed \(the process died or was killed\)";
    private const int StepsPerEpoch = 30;

    private static readonly (string, string?) Secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(5));

    // Endless, so that no signal or worker comes too late. SharedWorkTests counts the samples of such jobs to their end.
    private static readonly string[] Balanced = ["--epochs", "1000000", "--consistency", "async", "--balance"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-server-failure-").FullName;

    private string Run => Path.Combine(directory, "run");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(1, "--consistency", "bsp")]
    // Killed between its pull and its push.
    [InlineData(1, "--consistency", "async", "--straggler", "1:1000", Traits = ["Duration", "Long"])]
    [InlineData(0, "--consistency", "async", "--balance", Traits = ["Duration", "Long"])]
    public async Task A_killed_worker_ends_a_job_that_cannot_do_without(int rank, params string[] options)
    {
        await using var job = await StartAsync(["--workers", "2", "--epochs", "1000000", .. options]);
        SkeinProcess.Signal(job.Worker(rank), SkeinProcess.Kill);
        Assert.Equal(1, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.Matches(
            rank == 0
                ? @"^skein: rank 0 was ended by signal 9 \(SIGKILL\); its output is in .*/rank-0\.log$"
                // Rank 0 says it, or the launcher where rank 0 had no time to.
                : $@"^skein: (worker {rank} \(process \d+ on .*\) was lost: {Died}; " +
                    $".*--balance.*|rank {rank} was ended by signal 9 .*)$",
            OneError(job));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Fact]
    public async Task An_elastic_job_finishes_the_epoch_of_a_killed_worker_and_saves_without_it()
    {
        await using var job = await StartAsync([.. Balanced, "--workers", "3", "--servers", "2", "--straggler", "1:20"]);
        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Kill);

        await ContinuesAfterLossAsync(job, "worker 1", 2 * StepsPerEpoch);

        int[] steps = [.. TrainingResult.ReadSteps(Run).Select(static step => step.GetProperty("step").GetInt32())];
        Assert.Equal(Enumerable.Range(1, steps.Length), steps);
        Assert.InRange(TrainingResult.LastSavedStep(Run), 2 * StepsPerEpoch, steps.Length);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_worker_that_joins_an_elastic_job_takes_its_share_and_stops_with_it()
    {
        await using var job = await StartAsync([.. Balanced, "--workers", "1", "--straggler", "0:20"]);
        string coordinator = SkeinProcess.Variable(job.Worker(0), "SKEIN_COORDINATOR")!;
        await using var second = SkeinProcess.Start(
            [Secret], "train", "digits", "--strategy", "parameter-server", "--epochs", "1000000", "--coordinator", coordinator);

        // Worker 0 also records the steps that it has left to others.
        await TrainingResult.WaitForStepsAsync(Run, static steps => steps.Any(step => step.GetProperty("own_samples").GetInt32() == 0));
        job.Signal(SkeinProcess.Terminate);

        Assert.Equal((75, 75), (await job.ExitAsync(), await second.ExitAsync()));
        MessageAssert.Names($"skein:…after step {TrainingResult.LastSavedStep(Run)}, …--resume", Assert.Single(second.Errors));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_worker_that_would_join_a_job_of_fixed_size_is_refused_and_the_job_goes_on()
    {
        await using var job = await StartAsync("--workers", "2", "--epochs", "1000000", "--consistency", "async", "--straggler", "1:20");
        await using var second = SkeinProcess.Start(
            [Secret], "train",
            "digits", "--strategy", "parameter-server", "--coordinator", SkeinProcess.Variable(job.Worker(0), "SKEIN_COORDINATOR")!);
        Assert.Equal(1, await second.ExitAsync());
        MessageAssert.Names($"skein: process {second.Id} on {Environment.MachineName}…2 workers…--balance", Assert.Single(second.Errors));
        job.Signal(SkeinProcess.Interrupt);
        Assert.Equal(130, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.Empty(job.Descendants);
        string said = Assert.Single(job.Errors, line => line.StartsWith("skein:", StringComparison.Ordinal) && !LastSave.IsMatch(line));
        MessageAssert.Names($"after step {TrainingResult.LastSavedStep(Run)}, …saved", said);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_killed_server_without_a_replica_ends_the_job_naming_its_shard()
    {
        await using var job = await StartAsync("--workers", "2", "--servers", "2", "--epochs", "1000000");
        SkeinProcess.Signal(Servers(job)[0], SkeinProcess.Kill);
        Assert.Equal(1, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.Matches(
            @"^skein: (rank \d exited with code 1: )?server shard [01] \(process \d+ on .*\) was lost and it has no replica; " +
            $@"start with --replicas 2, or restore its checkpoint \({Died}\)(; its output is in .*)?$",
            OneError(job));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false, Traits = ["Duration", "Long"])]
    public async Task A_killed_server_with_a_replica_changes_nothing_but_the_time(bool primary)
    {
        string[] options = ["--workers", "2", "--epochs", "1000000"];
        await using var job = await StartAsync([primary ? "--replicas=2" : "--redundancy=1", .. options]);
        var servers = Servers(job);
        Assert.Equal(2, servers.Length);
        SkeinProcess.Signal(servers[primary ? 0 : 1], SkeinProcess.Kill);

        await ContinuesAfterLossAsync(job, "server shard 0", StepsPerEpoch);

        double[] losses = [.. TrainingResult.ReadSteps(Run).Select(static step => step.GetProperty("loss").GetDouble())];
        var undisturbed = await runs.AgainAsync(
            ["digits", "--strategy", "parameter-server", .. options, "--max-steps", $"{losses.Length}"]);
        Assert.Equal(undisturbed.OfSteps("loss"), losses);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_killed_launching_process_takes_all_along()
    {
        await using var job = await StartAsync("--workers", "2", "--epochs", "1000000");
        job.Signal(SkeinProcess.Kill);
        await job.ExitAsync(SkeinProcess.Prompt);
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task More_servers_than_parameters_are_refused_when_the_model_is_known()
    {
        await using var job = SkeinProcess.Start(
            "train", "digits", "--strategy", "parameter-server", "--servers", "5", "--run-dir", Run);
        Assert.Equal(1, await job.ExitAsync());
        Assert.Matches(
            ByAnyRank("5 servers .* 4 parameters.* server 4 .*fewer servers"),
            Assert.Single(job.Errors));
        Assert.Empty(job.Descendants);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_gradient_that_is_not_a_number_ends_the_job_naming_its_worker()
    {
        await using var job = SkeinProcess.Start(
            "train", "digits", "--strategy", "parameter-server", "--workers", "2", "--learning-rate", "1e30", "--run-dir", Run);
        Assert.Equal(1, await job.ExitAsync());
        Assert.Matches(
            ByAnyRank(
                "worker [01] .*NaN or infinity at clock [1-9];.*"),
            Assert.Single(job.Errors, static line => line.StartsWith("skein:", StringComparison.Ordinal)));
        Assert.Empty(job.Descendants);
    }

    /// <summary>Waits until an endless job has reported a loss and trained more steps, and then makes it save and stop.</summary>
    private async Task ContinuesAfterLossAsync(SkeinProcess job, string lost, int moreSteps)
    {
        await job.WaitForLinesAsync(1, ReportsLoss);
        int before = TrainingResult.ReadSteps(Run).Length;
        await TrainingResult.WaitForStepsAsync(Run, steps => steps.Length > before + moreSteps);
        job.Signal(SkeinProcess.Terminate);
        Assert.True(await job.ExitAsync() == 75, string.Join('\n', job.Errors));
        Assert.Single(job.Errors, ReportsLoss);

        bool ReportsLoss(string line) =>
            line.Contains($"{lost} (process ", StringComparison.Ordinal) && line.Contains("was lost", StringComparison.Ordinal);
    }

    /// <summary>Starts a job, and waits until it has trained a few steps.</summary>
    private async Task<SkeinProcess> StartAsync(params string[] options)
    {
        var job = SkeinProcess.Start(
            [Secret], ["train", "digits", "--strategy", "parameter-server", "--json", "--batch-size", "48", "--run-dir", Run, .. options]);
        var metrics = Path.Combine(Run, "metrics.jsonl");
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(60));
        while (!File.Exists(metrics) || new FileInfo(metrics).Length < 1000) await Task.Delay(5, limit.Token);
        return job;
    }

    /// <summary>The processes of the servers, in the order of their numbers.</summary>
    private static int[] Servers(SkeinProcess job) =>
    [
        .. from id in job.Descendants
           let line = SkeinProcess.CommandLine(id)
           where line is [.., "serve", "--number", _, "--listen", _]
           orderby line[^3]
           select id,
    ];

    // Every rank finds the error by itself, or hears it from the other; the launcher names the first one, when that ended
    // before rank 0 could speak.
    private static string ByAnyRank(string message) =>
        $"^skein: (rank 1 exited with code 1: )?(worker [01]: )?{message}(; its output is in .*)?$";

    /// <summary>The one line that says what went wrong.</summary>
    private static string OneError(SkeinProcess job)
    {
        Assert.Empty(job.Output);
        return Assert.Single(job.Errors, line => !Progress.IsMatch(line) && !LastSave.IsMatch(line));
    }

    private static readonly Regex Progress = new("^(epoch |  plan |  as options | {14}|to add workers|Continue with: )");

    private static readonly Regex LastSave = new("^skein: (training cannot continue|training was cancelled|a server is gone)");
}
