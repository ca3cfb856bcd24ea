using Skein.Collectives.Tests.Rendezvous;

namespace Skein.EndToEnd;

/// <summary>Stochastic gradient push over real processes, of which some are killed.</summary>
[Trait("Part", "faults")]
public sealed class GossipPushTests(RedisServer redis, TrainingRuns runs) : IClassFixture<RedisServer>, IDisposable
{
    private static readonly string[] Push = ["digits", "--strategy", "gossip", "--gossip", "push", "--batch-size", "48"];
    private static readonly string[] FourWorkers = [.. Push, "--workers", "4", "--epochs", "40"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-push-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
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
        await using var job = await StartAsync([.. Push, "--workers", "3", .. Slowly(3)]);
        Kill(job, 2);
        var result = await TrainingResult.OfAsync(job);
        Assert.Equal(2, result.GetProperty("world_size").GetInt32());
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.8, 1);
        Assert.Contains(job.Errors, static line => line.Contains("rank 2 was lost; training continues", StringComparison.Ordinal));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    public async Task A_worker_that_is_killed_twice_comes_back_and_training_is_as_good()
    {
        double undisturbed = (await runs.OnceAsync(FourWorkers)).GetProperty("test_loss").GetDouble();
        await using var job = await StartAsync([.. FourWorkers, "--restarts", "2", .. Slowly(4)]);
        var first = job.Worker(2);
        SkeinProcess.Signal(first, SkeinProcess.Kill);
        SkeinProcess.Signal(await WorkerAfterAsync(job, first, 2), SkeinProcess.Kill);

        // Only ranks that all agree on the parameters come to a result.
        var result = await TrainingResult.OfAsync(job);
        Assert.Equal(4, result.GetProperty("world_size").GetInt32());
        // The second process was killed before it was let in.
        Assert.Equal(1, result.GetProperty("restarts").GetInt32());
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.95, 1);
        Assert.InRange(result.GetProperty("test_loss").GetDouble(), 0, undisturbed + 0.04);
        Assert.Equal(4, TrainingResult.RankSamples(Path.Combine(directory, "run")).Length);
        foreach (var message in new[]
        {
            "skein: rank 2 was ended by signal 9 (SIGKILL), and is started again (1 of 2)",
            "skein: rank 2 was ended by signal 9 (SIGKILL), and is started again (2 of 2)",
            "skein: warning: rank 2 was lost; training continues without it",
        })
        {
            Assert.Contains(message, job.Errors);
        }

        Assert.Single(job.Errors, static line => line.StartsWith("skein: warning: rank 2 rejoined at step ", StringComparison.Ordinal));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Platform", "Linux")]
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

    /// <summary>The process that has taken the place of one that was killed.</summary>
    private static async Task<int> WorkerAfterAsync(SkeinProcess job, int former, int rank)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(60));
        while (true)
        {
            foreach (var id in job.Descendants)
            {
                if (id != former && SkeinProcess.Environ(id).Contains($"RANK={rank}")) return id;
            }

            await Task.Delay(20, limit.Token);
        }
    }

    /// <summary>
    /// Lets all ranks rest most of the time, so that a new process has time to start before the others are done, and a processor to do so.
    /// </summary>
    private static string[] Slowly(int workers) =>
        ["--chaos", string.Join(';', Enumerable.Range(0, workers).Select(static rank => $"slow:rank={rank},factor=15"))];

    /// <summary>A job once rank 0 has taken steps.</summary>
    private async Task<SkeinProcess> StartAsync(params string[] training)
    {
        var run = Path.Combine(directory, "run");
        var job = SkeinProcess.Start(["train", .. training, "--json", "--run-dir", run]);
        await TrainingResult.FirstStepAsync(run);
        return job;
    }
}
