using System.Collections.Concurrent;
using Skein.Jobs.Results;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>Elastic jobs on a folder of a divided table, which meet the events of a cluster of preemptible machines.</summary>
[Trait("Tier", "Full")]
public sealed class ElasticEventTests : IDisposable
{
    private const int Steps = 14, EventStep = 4, Workers = 3;

    // Every test starts with the same files, so one run of each model serves them all.
    private static readonly Dictionary<string, TrainSummary> Undisturbed = [];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-events-").FullName;
    private int runs;

    public ElasticEventTests()
    {
        for (int part = 0; part < 3; part++) WritePart("data", part);
    }

    private enum Event { Loss, Join, Sigterm, NewFile }

    private enum Moment { Prepare, Step, Score, Save }

    private string Data => Path.Combine(folder, "data");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Any_two_events_in_any_phase_lose_no_step()
    {
        var all = from model in (string[])["trees", "linear"]
                  from moment in Enum.GetValues<Moment>()
                  from first in Enum.GetValues<Event>()
                  from second in Enum.GetValues<Event>()
                  select new Scenario(model, moment, first, second);
        foreach (Scenario scenario in FaultShare.Choose(all, usually: 5))
        {
            TestContext.Current.TestOutputHelper!.WriteLine($"{scenario}");
            await RunAsync(scenario);
        }
    }

    [Theory]
    [InlineData("trees")]
    [InlineData("linear", Traits = ["Duration", "Long"])]
    public async Task A_survivor_saves_after_SIGTERM_while_its_reading_is_blocked(string model)
    {
        JobSpec job = await CreateJobAsync(model);
        using var reading = new ManualResetEventSlim();
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Stepped = (process, step) => KillAt(cluster, process, step);
            cluster.Entering = (process, phase) =>
            {
                if (cluster.Steps < EventStep || phase != JobPhase.Prepare) return;
                cluster.Terminate();
                reading.Wait(TestContext.Current.CancellationToken);
                // Its process has exited by now.
                cluster.Kill(process);
            };
            Exception?[] ends = await cluster.RunAsync();
            reading.Set();
            Assert.InRange(Assert.IsType<StateSavedException>(ends[1]).Step, EventStep - 1, EventStep);
        }

        await ResumeAsync(job, minStep: EventStep - 1);
    }

    [Theory]
    [InlineData("trees")]
    [InlineData("linear", Traits = ["Duration", "Long"])]
    public async Task Survivors_save_before_changed_files_end_the_job(string model)
    {
        JobSpec job = await CreateJobAsync(model);
        await using (var cluster = new ThreadCluster(job, Workers))
        {
            cluster.Stepped = (process, step) =>
            {
                if (step == EventStep) WritePart("data", 0, seed: 7);
                KillAt(cluster, process, step);
            };
            Exception?[] ends = await cluster.RunAsync();
            Assert.All(ends[1..], static end => Assert.Contains("have changed", Assert.IsType<UsageException>(end).Message));
        }

        WritePart("data", 0);
        await ResumeAsync(job, minStep: EventStep - 1);
    }

    [Theory]
    [InlineData("trees", null, Traits = ["Duration", "Long"])]
    [InlineData("linear", "sharded")]
    public async Task Too_few_survivors_save_when_no_replacement_comes(string model, string? strategy)
    {
        JobSpec job = await CreateJobAsync(model);
        JobSpec elastic = job with { Elastic = "3:3", Strategy = strategy, Redundancy = strategy is null ? null : "1" };
        if (strategy is not null) elastic = elastic with { RedundancyEvery = 1 };
        await using (var cluster = new ThreadCluster(elastic, Workers))
        {
            cluster.Stepped = (process, step) => KillAt(cluster, process, step);
            Task<Exception?[]> running = cluster.RunAsync();
            await cluster.ExpireRegroupingAsync();
            // The first survivor that gives up makes the other one save with it.
            Assert.Contains(await running, static end => end is Collectives.RendezvousException);
        }

        await ResumeAsync(job, minStep: EventStep - 1);
    }

    [Theory]
    [InlineData("incomplete", 100_000, Traits = ["Duration", "Long"])]
    [InlineData("data", 99_999)]
    public async Task A_worker_that_joins_with_other_data_or_options_is_turned_away(string data, int trees)
    {
        JobSpec job = await CreateJobAsync("trees");
        for (int part = 0; part < 2; part++) WritePart("incomplete", part);
        await using var cluster = new ThreadCluster(job with { Trees = 100_000 }, workers: 2);
        long? refusedAt = null;
        cluster.Stepped = (_, step) =>
        {
            if (step == EventStep) cluster.Join(job with { Workload = Path.Combine(folder, data), Trees = trees });
            if (step > EventStep && cluster.EndOfAsync(2).IsCompleted) refusedAt ??= step;
            if (step == refusedAt + 2) cluster.Terminate();
        };

        await cluster.RunAsync();

        Assert.Contains("continues without it", Assert.IsType<UsageException>(await cluster.EndOfAsync(2)).Message);
        Assert.True(FindLastCheckpoint(job) >= refusedAt + 2);
    }

    private static void KillAt(ThreadCluster cluster, int process, long step)
    {
        if (step == EventStep && process == 0) cluster.Kill(process);
    }

    private static long FindLastCheckpoint(JobSpec job) =>
        Checkpoint.CompletedSteps(new FolderStorage(Path.Combine(job.RunDirectory!, "checkpoints"))) is [var last, ..] ? last : 0;

    private async Task RunAsync(Scenario scenario)
    {
        JobSpec job = await CreateJobAsync(scenario.Model);
        Exception?[] ends;
        long trained;
        await using (var cluster = new ThreadCluster(job, Workers))
        {
            Arm(cluster, scenario);
            ends = await cluster.RunAsync();
            trained = cluster.Steps;
        }

        bool isTerminated = scenario.First == Event.Sigterm || scenario.Second == Event.Sigterm;
        string outcome = $"{scenario}: {string.Join('\n', ends.OfType<Exception>())}";
        if (TrainSummary.Read(job.RunDirectory!) is { } summary) AssertUndisturbed(job, summary);
        else Assert.True(isTerminated, outcome);
        Assert.True(isTerminated || ends.All(static end => end is null or ThreadCluster.KilledException), outcome);

        // The step in which a rank was lost may be known to that rank alone.
        bool mustResume = trained > 1 && TrainSummary.Read(job.RunDirectory!) is null;
        if (mustResume) await ResumeAsync(job, minStep: trained - 1);
        foreach (string late in Directory.GetFiles(Data).Where(static file => !file.Contains("part-", StringComparison.Ordinal)))
        {
            File.Delete(late);
        }
    }

    /// <summary>Makes both events happen at the scenario's moment. After a loss, the second one hits the recovery.</summary>
    private void Arm(ThreadCluster cluster, Scenario scenario)
    {
        ConcurrentDictionary<int, int> preparations = [];
        // Only rank 0 reports steps.
        int victim = scenario.Moment == Moment.Step ? 0 : new Random(FaultShare.Seed + runs).Next(Workers);
        int stage = 0;
        cluster.Stepped = (process, step) => Reach(process, step == EventStep ? Moment.Step : null);
        cluster.Entering = (process, phase) =>
        {
            if (phase == JobPhase.Prepare && process != victim && Interlocked.CompareExchange(ref stage, 3, 2) == 2)
            {
                Raise(scenario.Second, process, isLossNext: false);
            }

            // The second entry comes after the files were listed, and before their rows are encoded.
            bool isEncoding = phase == JobPhase.Prepare && preparations.AddOrUpdate(process, 1, static (_, count) => count + 1) == 2;
            if (isEncoding) Reach(process, Moment.Prepare);
            if (phase == JobPhase.Score) Reach(process, Moment.Score);
            if (phase == JobPhase.Save) Reach(process, Moment.Save);
        };

        void Reach(int process, Moment? moment)
        {
            if (process != victim || moment != scenario.Moment || Interlocked.CompareExchange(ref stage, 1, 0) != 0) return;
            if (scenario.First == Event.Loss) Volatile.Write(ref stage, 2);
            Raise(scenario.First, process, isLossNext: scenario.Second == Event.Loss);
            Raise(scenario.Second, process, isLossNext: false);
        }

        void Raise(Event happening, int process, bool isLossNext)
        {
            if (happening == Event.Loss) cluster.Kill(process);
            if (happening == Event.Join) cluster.Join();
            if (happening == Event.Sigterm) cluster.Terminate(spared: isLossNext ? process : null);
            if (happening == Event.NewFile) TaskSamples.Lines(Data, $"late-{Guid.NewGuid():N}.csv", ["a,b,y", "1,2,90000.5"]);
        }
    }

    private async Task<JobSpec> CreateJobAsync(string model)
    {
        var job = new JobSpec { Workload = Data, Target = "y", Model = model };
        job = model == "trees" ? job with { Trees = Steps, TreeOptions = ["early_stopping_round=0"] } : job with { MaxSteps = Steps };
        if (!Undisturbed.ContainsKey(model))
        {
            Undisturbed[model] = (await new JobRunner().RunAsync(job with { RunDirectory = Path.Combine(folder, model) })).Summary!;
        }

        return job with { Elastic = "1:5", RunDirectory = Path.Combine(folder, $"run-{++runs}") };
    }

    private static async Task ResumeAsync(JobSpec job, long minStep)
    {
        Assert.InRange(FindLastCheckpoint(job), minStep, Steps);
        TrainSummary resumed = (await new JobRunner().RunAsync(job with { Elastic = null, Resume = true })).Summary!;
        Assert.InRange(resumed.ResumedFromStep ?? 0, minStep, Steps);
        AssertUndisturbed(job, resumed);
    }

    private static void AssertUndisturbed(JobSpec job, TrainSummary summary)
    {
        TrainSummary expected = Undisturbed[job.Model!];
        Assert.Equal(Steps, summary.Steps);
        Assert.Equal(expected.TestLoss, summary.TestLoss, 1e-5 * expected.TestLoss);
    }

    // Together they have too many rows for every rank to hold.
    private void WritePart(string name, int part, int seed = 0)
    {
        var random = new Random((10 * seed) + part);
        // Uniform integers from 0 would pass for times, and change the split.
        IEnumerable<string> rows = Enumerable.Range(0, 18_000).Select(_ => (A: random.Next(100_000), B: random.Next(100_000)))
            .Select(row => $"{row.A + 100_000},{row.B},{(row.A / 100) + (row.B % 500) + random.Next(50)}.5");
        Directory.CreateDirectory(Path.Combine(folder, name));
        File.WriteAllLines(Path.Combine(folder, name, $"part-{part}.csv"), ["a,b,y", .. rows]);
    }

    private sealed record Scenario(string Model, Moment Moment, Event First, Event Second);
}
