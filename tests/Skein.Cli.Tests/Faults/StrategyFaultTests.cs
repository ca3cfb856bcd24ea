using System.Collections.Concurrent;
using Skein.Core.Runs;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Strategies;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies.Auto;

namespace Skein.Cli.Tests.Faults;

/// <summary>
/// Crosses every strategy with every fault and with compression, on the smallest port range. A job that the fault ends is resumed.
/// </summary>
[Trait("Tier", "Full")]
public sealed class StrategyFaultTests : IDisposable
{
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);
    private static readonly Dictionary<string, double> UndisturbedLosses = [];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-strategies-").FullName;
    private readonly CountedProblem problem = CountedProblem.Shared;
    private readonly ConcurrentQueue<string> lines = [];

    public static IEnumerable<TheoryDataRow<string>> Cells
    {
        get
        {
            string[] plain = [.. EssentialCells, .. CoveringCells];
            IEnumerable<string> swept = FaultShare.Choose(FaultCell.All.Select(static cell => $"{cell}"), usually: 30).Except(plain);
            return plain.Select(CreateRow).Concat(swept.Select(static name => CreateRow(name).WithTrait("Duration", "Long")));
        }
    }

    // Each is the only test of a mechanism.
    private static string[] EssentialCells =>
    [
        "Killed, plain: auto (int8 4 0)",
        "Killed, plain: sharded --zero 2",
        "KilledInElasticJob, int8: mesh --mesh dp=2,pp=2",
        "FrozenAtSigterm, plain: ddp",
        "KilledInElasticJob, plain: ddp",
        "KilledAtSigtermInElasticJob, int8: ddp",
        "KilledAtSigtermInElasticJob, plain: sharded --zero 3",
    ];

    // With these, every strategy and every fault occurs in plain CI.
    private static string[] CoveringCells =>
    [
        "Sigterm, plain: single",
        "Slow, plain: ddp --balance true (9,2,1)",
        "Killed, plain: pipeline",
        "Sigterm, plain: tensor",
        "KilledInElasticJob, plain: local-sgd --local-steps 4",
        "Sigterm, int8: local-sgd --local-steps 4 --outer diloco --fragments 2",
        "KilledInElasticJob, plain: gossip",
        "Killed, plain: gossip --gossip push",
        "Sigterm, plain: parameter-server --servers 2 --consistency bsp",
        "Killed, plain: parameter-server --servers 2 --consistency async",
    ];

    private string Run => Path.Combine(folder, "run");

    public void Dispose()
    {
        problem.BeforeStep = null;
        Environment.SetEnvironmentVariable(ChoiceLog.FollowVariable, null);
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public void Every_registered_strategy_has_a_variant()
    {
        // A federated simulation has no workers that could fail.
        IEnumerable<string> registered = StrategyTable.All.Except([StrategyTable.FederatedKind]).Select(static kind => kind.Name);

        Assert.Equal(registered.Order(), StrategyVariant.All.Select(static variant => variant.Strategy).Distinct().Order());
    }

    [Theory]
    [MemberData(nameof(Cells))]
    public async Task A_strategy_keeps_its_promises_or_refuses_by_name(string name)
    {
        FaultCell cell = FaultCell.All.Single(one => $"{one}" == name);
        Print($"the fault hits worker {cell.Victim} after step {cell.Step}");
        JobSpec job = cell.Configure(new() { Workload = problem.Name, RunDirectory = Run });
        if (IsRefused(job, cell.Variant)) return;
        cell.Variant.ImposeChoice(folder);
        double undisturbedLoss = await TrainUndisturbedAsync(cell);
        problem.TakePasses();

        Exception?[] survivors = await DisturbAsync(job, cell);

        bool isComplete = survivors.All(static end => end is null);
        if (cell.Fault != WorkerFault.Killed) Assert.Equal(!cell.HasSigterm, isComplete);
        long lostSteps = isComplete ? TrainSummary.Read(Run)!.StepsLost ?? 0 : await ResumeAsync(job, cell, survivors);
        AssertEachSampleOnce(cell, lostSteps, isCrash: !isComplete && !cell.HasSigterm);
        AssertModel(cell, undisturbedLoss);
    }

    private static TheoryDataRow<string> CreateRow(string name) => new(name) { Label = name };

    private static void Print(string line) => TestContext.Current.TestOutputHelper?.WriteLine(line);

    private static bool IsRefused(JobSpec job, StrategyVariant variant)
    {
        if (Record.Exception(() => JobResolver.ValidateToRun(job, variant.Workers)) is not { } error) return false;
        string message = Assert.IsType<UsageException>(error).Message;
        Print($"refused: {message}");
        Assert.Contains(variant.MayRefuse, option => job.Has(option) && message.Contains(option[2..], StringComparison.Ordinal));
        return true;
    }

    private async Task<double> TrainUndisturbedAsync(FaultCell cell)
    {
        string key = cell.IsExact ? "one process" : $"{cell.Variant} {cell.Compression}";
        if (UndisturbedLosses.TryGetValue(key, out double known)) return known;
        var job = new JobSpec { Workload = problem.Name, RunDirectory = Path.Combine(folder, "undisturbed") };
        if (!cell.IsExact) job = cell.Variant.Configure(job) with { Compression = cell.Compression };
        await using var cluster = new ThreadCluster(job, cell.IsExact ? 1 : cell.Variant.Workers);
        Assert.All(await cluster.RunAsync(), Assert.Null);
        return UndisturbedLosses[key] = TrainSummary.Read(job.RunDirectory!)!.TestLoss;
    }

    /// <summary>Runs the job into its fault, and returns how the surviving workers have ended.</summary>
    private async Task<Exception?[]> DisturbAsync(JobSpec job, FaultCell cell)
    {
        using var arrivals = new Barrier(cell.Variant.Workers, _ => problem.BeforeStep = null);
        await using var cluster = new ThreadCluster(job, cell.Variant.Workers) { HasFewestPorts = true };
        cluster.Logged = (worker, line) =>
        {
            if (Survives(worker)) lines.Enqueue(line);
        };
        ConcurrentBag<int> scoring = [];
        int[] spares = [];
        if (cell.IsElastic) cluster.Entering = DismissSpares;
        if (cell.Fault != WorkerFault.Slow) problem.BeforeStep = Strike;

        Exception?[] ends = await cluster.RunAsync();

        foreach (string line in lines.Where(static line => !ProgressLine.Matches(line))) Print(line);
        foreach ((int worker, Exception? end) in ends.Index()) Print($"worker {worker}: {end?.GetType().Name} {end?.Message}");
        Assert.Null(problem.BeforeStep);
        return [.. ends.Where((_, worker) => Survives(worker) && !spares.Contains(worker))];

        bool Survives(int worker) => !cell.LosesWorker || worker != cell.Victim;

        // The rest of a broken replica waits for a replacement, which these jobs do not get.
        void DismissSpares(int worker, JobPhase phase)
        {
            if (phase == JobPhase.Score) scoring.Add(worker);
            if (phase != JobPhase.Save) return;
            spares = [.. Enumerable.Range(0, cell.Variant.Workers).Except(scoring)];
            Array.ForEach(spares, cluster.Dismiss);
        }

        void Strike(long step)
        {
            if (step < cell.Step) return;
            // Otherwise asynchronous workers could finish the job before the victim has come this far.
            Assert.True(arrivals.SignalAndWait(Limit));
            // Shares that were chosen for these workers would not fit the survivors.
            if (cell.IsElastic && job.Balance) Environment.SetEnvironmentVariable(ChoiceLog.FollowVariable, null);
            if (cell.HasSigterm) cluster.Terminate(spared: cell.LosesWorker ? cell.Victim : null);
            if (Survives(cluster.CurrentWorker)) return;
            // Workers that cannot save without the victim wait until the launcher kills it.
            if (cell is { Fault: WorkerFault.FrozenAtSigterm, KeepsState: true }) cluster.Freeze(cell.Victim);
            cluster.Kill(cell.Victim);
        }
    }

    /// <summary>Checks the last save against what the job has said, and finishes the job from it. Returns the lost steps.</summary>
    private async Task<long> ResumeAsync(JobSpec job, FaultCell cell, Exception?[] survivors)
    {
        var storage = new FolderStorage(Path.Combine(Run, RunFiles.CheckpointFolder));
        long saved = Checkpoint.CompletedSteps(storage).DefaultIfEmpty().Max();
        long lost = Math.Max(0, cell.Step - saved);
        if (cell.KeepsModel) Assert.Empty(Checkpoint.Open(storage).Verify());
        bool returnsToMirror = cell.IsElastic && cell.Variant.DividesState;
        // Such a checkpoint also lists the samples that were trained beyond its step.
        bool mayLag = cell.Variant.IsAsynchronous && cell.LosesWorker;
        int unshared = cell.Fault == WorkerFault.Killed ? cell.Variant.StepsAhead : 0;
        if (cell.KeepsModel && !returnsToMirror && !mayLag) Assert.InRange(lost, 0, unshared);
        if (cell.KeepsModel && !cell.KeepsState) AssertSaid("optimizer");
        if (lost > 0 && cell.Variant.DividesState) AssertSaid($" {lost} steps are lost");
        else if (!cell.HasSigterm) AssertSaid($"step {saved} is saved");
        if (cell.HasSigterm && cell.KeepsModel) Assert.Equal(saved, survivors.Max(FindSavedStep));

        await using var cluster = new ThreadCluster(job with { Resume = true }, cell.Variant.Workers) { HasFewestPorts = true };
        Assert.All(await cluster.RunAsync(), Assert.Null);
        Assert.Equal(saved, TrainSummary.Read(Run)!.ResumedFromStep ?? 0);
        return lost;

        static long? FindSavedStep(Exception? end) => (end as StateSavedException)?.Step ?? (end as TrainingCanceledException)?.SavedStep;
    }

    private void AssertSaid(string words) => Assert.Contains(lines, line => line.Contains(words, StringComparison.Ordinal));

    private void AssertEachSampleOnce(FaultCell cell, long lostSteps, bool isCrash)
    {
        double perSample = cell.Variant.PassesPerSample;
        double[] excess = [.. problem.TakePasses().Select(passes => (passes / perSample) - CountedProblem.Epochs)];
        double skippedSteps = excess.Sum(static passes => Math.Max(0, -passes)) / CountedProblem.BatchSize;
        double repeatedSteps = excess.Sum(static passes => Math.Max(0, passes)) / CountedProblem.BatchSize;
        Print($"the samples of {skippedSteps} steps were skipped, and those of {repeatedSteps} repeated");
        Assert.InRange(skippedSteps, 0, cell.LosesWorker && !isCrash ? cell.Variant.StepsAhead : 0);
        // The survivors have also begun the step that the loss interrupts.
        long maxRepeated = cell.LosesWorker ? lostSteps + 1 + cell.Variant.StepsUnreported : 0;
        if (isCrash && !cell.Variant.IsAsynchronous) maxRepeated += cell.Variant.StepsAhead;
        Assert.InRange(repeatedSteps, cell.Variant.DividesState ? lostSteps : 0, maxRepeated);
    }

    private void AssertModel(FaultCell cell, double expected)
    {
        TrainSummary summary = TrainSummary.Read(Run)!;
        Print($"the loss is {summary.TestLoss}, and {expected} without the fault");
        Assert.Equal(CountedProblem.Steps, summary.Steps);
        if (cell.IsRepeatable) Assert.Equal(expected, summary.TestLoss, 1e-4 * expected);
        // An untrained model has a loss of about 1.
        else Assert.InRange(summary.TestLoss, 0, expected + 0.1);
        if (cell.Variant is { Strategy: "auto", Choice.Value: { } method })
        {
            Assert.Equal(AutoTraining.FormatOptions(SyncMethod.Parse(method)), summary.ChosenStrategy);
        }
    }
}
