using System.Net;
using Skein.Collectives.Recording;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Hosting.Observability;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>What goes wrong while training ends in an error on every side, and leaves nothing behind.</summary>
[Trait("Part", "faults")]
[Trait("Workers", "Cold")]
public sealed class TrainFailureTests(TrainingRuns runs) : IDisposable
{
    private const int Continue = 18;
    private const int Stop = 19;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-failure-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public async Task Missing_data_is_one_line_and_code_1(int workers)
    {
        await using var job = SkeinProcess.Start(
            [("SKEIN_DATA_DIR", directory)],
            "train", "fashion-mnist", "--workers", $"{workers}", "--run-dir", Path.Combine(directory, "run"));
        Assert.Equal(1, await job.ExitAsync());
        Assert.StartsWith("skein: ", Assert.Single(job.Errors), StringComparison.Ordinal);
        Assert.Contains(directory, job.Errors[0], StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(0, "shm")]
    [InlineData(1, "tcp", Traits = ["Duration", "Long"])]
    [Trait("Platform", "Linux")]
    public async Task A_killed_rank_ends_all_with_an_error_that_names_it(int rank, string transport)
    {
        await using var job = await EndlessAsync("--workers", "3", "--transport", transport);
        string[] shared = SharedFiles.MappedBy(job.Descendants);
        SkeinProcess.Signal(job.Worker(rank), SkeinProcess.Kill);
        Assert.Equal(1, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.Contains(
            job.Errors, line => line.StartsWith($"skein: rank {rank} was ended by signal 9 (SIGKILL)", StringComparison.Ordinal));
        foreach (var survivor in Enumerable.Range(0, 3).Where(other => other != rank))
        {
            var log = await File.ReadAllLinesAsync(Path.Combine(directory, "run", $"rank-{survivor}.log"));
            Assert.Contains(log, line => line.StartsWith("skein: ", StringComparison.Ordinal)
                && line.Contains($"rank {rank}", StringComparison.Ordinal));
        }

        Assert.Empty(job.Descendants);
        Assert.DoesNotContain(shared, File.Exists);
        Finding found = Assert.Single(Diagnosis.Of(Path.Combine(directory, "run")));
        Assert.Equal(("lost-process", rank), (found.Cause, found.Rank));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task An_interrupt_of_one_rank_saves_and_stops_the_job()
    {
        await using var job = await EndlessAsync("--workers", "2");
        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Interrupt);
        Assert.Equal(75, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.True(File.Exists(Path.Combine(directory, "run", "checkpoints", "latest")));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_frozen_rank_is_named_by_those_too_that_wait_for_others()
    {
        const int Frozen = 2;
        var run = Path.Combine(directory, "run");
        await using var job = SkeinProcess.Start(
            [("SKEIN_TIMEOUT_SECONDS", "5")],
            "train", "digits", "--strategy", "gossip", "--workers", "4", "--batch-size", "48", "--epochs", "1000000", "--run-dir", run);
        await TrainingResult.FirstStepAsync(run);
        SkeinProcess.Signal(job.Worker(Frozen), Stop);
        Assert.Equal(1, await job.ExitAsync(TimeSpan.FromSeconds(40)));
        Assert.Contains(job.Errors, line =>
            line.Contains($"rank {Frozen} does not answer: it is frozen, or its host is lost", StringComparison.Ordinal));
        Assert.DoesNotContain(job.Errors, line => line.Contains($"rank {Frozen + 1} does not answer", StringComparison.Ordinal));
        Finding found = Assert.Single(Diagnosis.Of(run));
        Assert.Equal(("stopped-process", Frozen), (found.Cause, found.Rank));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    public async Task A_rank_that_is_frozen_for_three_seconds_changes_nothing_but_the_time()
    {
        // The job is endless, so the freeze cannot come too late.
        string[] training = ["digits", "--workers", "2", "--batch-size", "48", "--epochs", "1000000"];
        var run = Path.Combine(directory, "run");
        await using var job = SkeinProcess.Start(["train", .. training, "--straggler", "0:20", "--run-dir", run]);
        await TrainingResult.FirstStepAsync(run);
        var frozen = job.Worker(1);
        SkeinProcess.Signal(frozen, Stop);
        await Task.Delay(TimeSpan.FromSeconds(3), TestContext.Current.CancellationToken);
        long lastBeat = ReadHeartbeat();
        SkeinProcess.Signal(frozen, Continue);
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(1));
        while (ReadHeartbeat() - lastBeat < 2.5e9) await Task.Delay(20, limit.Token);
        long beatAfter = ReadHeartbeat();
        job.Signal(SkeinProcess.Terminate);
        Assert.Equal(75, await job.ExitAsync(SkeinProcess.Prompt));
        // What comes after it depends on what else the machine does.
        Finding found = Diagnosis.Of(run)[0];
        Assert.Equal(("stopped-process", 1), (found.Cause, found.Rank));
        // The pause lies between two of the rank's own heartbeats, however late it was scheduled.
        Assert.InRange(found.CostSeconds!.Value, 2.5, (beatAfter - lastBeat) / 1e9);

        training = [.. training, "--max-steps", $"{TrainingResult.LastSavedStep(run) + 10}"];
        var result = await runs.AgainAsync([.. training, "--run-dir", run, "--resume"]);
        var undisturbed = await runs.OnceAsync(training);
        Assert.Equal(undisturbed.Losses(), result.Losses());
        Assert.Equal(undisturbed.Checksum(), result.Checksum());

        long ReadHeartbeat() => FlightRecording.Read(Path.Combine(run, "rank-1.recorder")).Alive;
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task Ranks_with_different_models_each_name_both_and_end()
    {
        Assert.SkipUnless(Directory.Exists("/usr/share/datasets/fashion-mnist"), "needs Debian's package dataset-fashion-mnist");
        var secret = JobSecret.Generate();
        await using var store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        await using var first = Rank(0, "mlp");
        await using var second = Rank(1, "cnn");
        foreach (var rank in new[] { first, second })
        {
            Assert.Equal(2, await rank.ExitAsync());
            string error = Assert.Single(rank.Errors);
            Assert.Contains("--model mlp", error, StringComparison.Ordinal);
            Assert.Contains("--model cnn", error, StringComparison.Ordinal);
            Assert.Empty(rank.Descendants);
        }

        SkeinProcess Rank(int rank, string model) => SkeinProcess.Start(
            [
                ("RANK", $"{rank}"), ("WORLD_SIZE", "2"), ("MASTER_ADDR", "127.0.0.1"), ("MASTER_PORT", $"{store.Endpoint.Port}"),
                ("SKEIN_LAUNCHER_STORE", "1"), ("SKEIN_JOB_SECRET", secret.ToHex()), ("SKEIN_TRANSPORT", "shm"),
            ],
            "train", "fashion-mnist", "--model", model, "--optimizer", "momentum", "--run-dir", Path.Combine(directory, model));
    }

    [Theory]
    [InlineData(1, SkeinProcess.Interrupt, 130)]
    [InlineData(2, SkeinProcess.Terminate, 75)]
    [Trait("Platform", "Linux")]
    public async Task A_stopped_training_is_saved_and_its_exit_code_names_the_signal(int workers, int signal, int code)
    {
        await using var job = await EndlessAsync("--workers", $"{workers}");
        job.Signal(signal);
        Assert.Equal(code, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.True(File.Exists(Path.Combine(directory, "run", "checkpoints", "latest")));
        Assert.Empty(job.Descendants);
    }

    [Fact]
    public async Task A_rank_without_the_secret_is_told_so()
    {
        await using var rank = SkeinProcess.Start(
            [("RANK", "0"), ("WORLD_SIZE", "2"), ("MASTER_ADDR", "127.0.0.1"), ("MASTER_PORT", "1"), ("SKEIN_TIMEOUT_SECONDS", "5")],
            "train", "digits", "--run-dir", directory);
        Assert.Equal(1, await rank.ExitAsync());
        Assert.Contains("SKEIN_JOB_SECRET", Assert.Single(rank.Errors), StringComparison.Ordinal);
    }

    private async Task<SkeinProcess> EndlessAsync(params string[] options)
    {
        var run = Path.Combine(directory, "run");
        var job = SkeinProcess.Start(["train", "digits", "--batch-size", "48", "--epochs", "1000000", "--run-dir", run, .. options]);
        await TrainingResult.FirstStepAsync(run);
        return job;
    }
}
