using System.Collections.Concurrent;

namespace Skein.Cli.Tests.Faults;

/// <summary>Worker 0 of an asynchronous job is killed while one of the two workers is still in an early step.</summary>
[Trait("Tier", "Full")]
public sealed class LaggingWorkerTests : IDisposable
{
    private const string Push = "gossip --gossip push", Servers = "parameter-server --consistency async";
    private const int KilledAfter = CountedProblem.StepsPerEpoch - 1;

    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);

    private readonly string run = Directory.CreateTempSubdirectory("skein-lagging-").FullName;
    private readonly CountedProblem problem = CountedProblem.Shared;

    public void Dispose()
    {
        problem.BeforeStep = null;
        Directory.Delete(run, recursive: true);
    }

    [Theory]
    [InlineData(Push, 0, 0)]
    [InlineData(Push, 1, 0)]
    [InlineData($"{Push} --balance false", 0, 0)]
    [InlineData(Servers, 1, 1)]
    public async Task The_survivor_saves_the_work_beyond_the_unfinished_step(string strategy, int lagging, int laggingAt)
    {
        JobSpec job = Configure(strategy);

        await KillAsync(job, lagging, laggingAt, KilledAfter);

        await AssertResumeAsync(job);
    }

    [Fact]
    public async Task A_save_with_more_work_replaces_the_checkpoint_of_the_same_step()
    {
        JobSpec job = Configure(Push);
        await KillAsync(job, lagging: 0, laggingAt: 0, killedAfter: 2);

        await KillAsync(job with { Resume = true }, lagging: 0, laggingAt: 0, KilledAfter);

        await AssertResumeAsync(job);
    }

    private JobSpec Configure(string strategy)
    {
        problem.TakePasses();
        return new StrategyVariant(strategy).Configure(new() { Workload = problem.Name, RunDirectory = run });
    }

    private async Task KillAsync(JobSpec job, int lagging, int laggingAt, int killedAfter)
    {
        ConcurrentQueue<string> lines = [];
        using var arrivals = new Barrier(2, _ => problem.BeforeStep = null);
        await using var cluster = new ThreadCluster(job, workers: 2) { Logged = (_, line) => lines.Enqueue(line) };
        problem.BeforeStep = step =>
        {
            if (step < (cluster.CurrentWorker == lagging ? laggingAt : killedAfter)) return;
            Assert.True(arrivals.SignalAndWait(Limit));
            if (cluster.CurrentWorker == 0) cluster.Kill(0);
            cluster.Freeze(1);
        };

        Assert.All(await cluster.RunAsync(), Assert.NotNull);

        Assert.Contains(lines, static line => line.Contains("can be resumed", StringComparison.Ordinal));
    }

    private async Task AssertResumeAsync(JobSpec job)
    {
        await using var cluster = new ThreadCluster(job with { Resume = true }, workers: 2);
        Assert.All(await cluster.RunAsync(), Assert.Null);

        int[] passes = problem.TakePasses();
        Assert.Equal(CountedProblem.Epochs, passes.Min());
        int repeatedSteps = (passes.Sum() / CountedProblem.BatchSize) - CountedProblem.Steps;
        Assert.InRange(repeatedSteps, 0, 6);
        // An untrained model has a loss of about 1.
        Assert.InRange(TrainSummary.Read(run)!.TestLoss, 0, 0.1);
    }
}
