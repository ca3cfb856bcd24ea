using Skein.Collectives.Tests.Rendezvous;

namespace Skein.EndToEnd;

/// <summary>Stochastic gradient push over real processes, of which some are killed.</summary>
[Trait("Part", "faults")]
public sealed class GossipPushTests(RedisServer redis, TrainingRuns runs) : IClassFixture<RedisServer>, IDisposable
{
    private const int StepsPerEpoch = 30;

    private static readonly string[] Push = ["digits", "--strategy", "gossip", "--gossip", "push", "--batch-size", "48"];
    private static readonly string[] FourWorkers = [.. Push, "--workers", "4", "--epochs", "40"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-push-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task Four_workers_that_push_learn_digits()
    {
        var result = await runs.OnceAsync(FourWorkers);
        Assert.Equal("gossip", result.GetProperty("strategy").GetString());
        Assert.Equal("push", result.GetProperty("gossip").GetString());
        Assert.Equal("exponential", result.GetProperty("topology").GetString());
        Assert.Equal(4, result.GetProperty("world_size").GetInt32());
        Assert.InRange(result.GetProperty("consensus_distance").GetDouble(), 0, 10);
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.95, 1);
        Assert.True(result.GetProperty("bytes_sent_per_worker").GetInt64() > 0);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_killed_worker_is_left_behind()
    {
        // With equal shares, the job cannot end before rank 2 has reached that step.
        await using var job = await StartAsync(
            [.. Push, "--workers", "3", "--epochs", "10", "--balance", "false", "--chaos", "kill:rank=2,step=10"]);
        var result = await TrainingResult.OfAsync(job);
        Assert.Equal("push", result.GetProperty("gossip").GetString());
        Assert.Equal(2, result.GetProperty("world_size").GetInt32());
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.8, 1);
        Assert.Contains(job.Errors, static line => line.Contains("rank 2 was lost; training continues", StringComparison.Ordinal));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task A_job_whose_worker_is_killed_and_comes_back_trains_as_well()
    {
        double undisturbed = (await runs.OnceAsync(FourWorkers)).GetProperty("test_loss").GetDouble();
        string run = Path.Combine(directory, "run");
        // Endless, so that the new process cannot come too late.
        await using var job = await StartAsync([.. Push, "--workers", "4", "--epochs", "1000000", "--restarts", "1"]);
        Kill(job, 2);
        await job.WaitForLinesAsync(1, static line => line.StartsWith("skein: warning: rank 2 rejoined at ", StringComparison.Ordinal));
        Assert.Contains("skein: rank 2 was ended by signal 9 (SIGKILL), and is started again (1 of 1)", job.Errors);
        Assert.Contains("skein: warning: rank 2 was lost; training continues without it", job.Errors);
        job.Signal(SkeinProcess.Terminate);
        Assert.Equal(75, await job.ExitAsync());
        await job.NothingLeftAsync(SkeinProcess.Prompt);

        long steps = Math.Max(40 * StepsPerEpoch, TrainingResult.LastSavedStep(run) + StepsPerEpoch);
        var result = await runs.AgainAsync(
            [.. Push, "--workers", "4", "--epochs", "1000000", "--max-steps", $"{steps}", "--run-dir", run, "--resume"]);
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.95, 1);
        Assert.InRange(result.GetProperty("test_loss").GetDouble(), 0, undisturbed + 0.04);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task Who_is_killed_twice_is_taken_back_twice_on_the_launchers_store_and_on_redis(bool onRedis)
    {
        if (onRedis) redis.SkipIfMissing();
        var run = Path.Combine(directory, "run");
        await using var job = SkeinProcess.Start([onRedis ? ("SKEIN_REDIS_STORE", redis.Configuration) : ("SKEIN_ENCRYPTION", "on")],
        [
            "launch", "-n", "2", "--tolerate-losses", "--restarts", "2", "--run-dir", run, "--",
            "dotnet", SkeinProcess.Program, "train", .. Push, "--epochs", "1000000",
        ]);
        await TrainingResult.FirstStepAsync(run);
        for (var time = 1; time <= 2; time++)
        {
            SkeinProcess.Signal(job.Worker(1), SkeinProcess.Kill);
            // However long a start takes, the others are still at it.
            await job.WaitForLinesAsync(
                time, static line => line.StartsWith("[0] skein: warning: rank 1 rejoined at step ", StringComparison.Ordinal));
            Assert.Contains($"skein: rank 1 was ended by signal 9 (SIGKILL), and is started again ({time} of 2)", job.Errors);
        }

        job.Signal(SkeinProcess.Interrupt);
        Assert.Equal(130, await job.ExitAsync(SkeinProcess.Prompt));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    public async Task A_killed_rank_0_ends_the_job()
    {
        await using var job = await StartAsync([.. Push, "--workers", "2", "--epochs", "1000000"]);
        Kill(job, 0);
        Assert.Equal(1, await job.ExitAsync(SkeinProcess.Prompt));
        Assert.Contains(
            job.Errors, static line => line.StartsWith("skein: rank 0 was ended by signal 9 (SIGKILL)", StringComparison.Ordinal));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    private static void Kill(SkeinProcess job, int rank) => SkeinProcess.Signal(job.Worker(rank), SkeinProcess.Kill);

    /// <summary>A job once rank 0 has taken steps.</summary>
    private async Task<SkeinProcess> StartAsync(params string[] training)
    {
        var run = Path.Combine(directory, "run");
        var job = SkeinProcess.Start(["train", .. training, "--json", "--run-dir", run]);
        await TrainingResult.FirstStepAsync(run);
        return job;
    }
}
