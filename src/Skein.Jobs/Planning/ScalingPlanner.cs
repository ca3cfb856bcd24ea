using Skein.Collectives.Primitives;
using Skein.Jobs.Workers;
using Skein.Training.LibTorch;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Planning;

/// <summary>The predicted duration of a whole <c>skein train</c> command on some machines like this one, with one worker on each.</summary>
/// <param name="Machines">The number of machines.</param>
/// <param name="FitWorkers">The number of them that would fit one model; see <see cref="JobSpec.FitWorkers"/>.</param>
/// <param name="Seconds">The time from the command's start to its end.</param>
internal sealed record MachinePlan(int Machines, int FitWorkers, double Seconds);

/// <summary>The measurements of a job on one machine.</summary>
/// <param name="Phases">The seconds of the trial's phases.</param>
/// <param name="FitSeconds">The expected seconds of the whole fit.</param>
/// <param name="Cost">How the fit divides.</param>
/// <param name="RowBytes">The size of the encoded rows.</param>
/// <param name="RowBudget">The bytes of rows that a machine keeps in memory.</param>
internal sealed record JobOnOneMachine(
    IReadOnlyDictionary<string, double> Phases, double FitSeconds, FitCost Cost, long RowBytes, long RowBudget);

/// <summary>Predicts how a job on a user's table scales, from a short trial of it on this machine.</summary>
/// <remarks>
/// A trial cannot know where early stopping will end a longer fit, so the prediction assumes 250 rounds of boosting at a learning rate of
/// 0.1, and more at a lower one. For <c>--model auto</c>, only the deep trees are timed.
/// <para>
/// The trial trains for about ten seconds. With early stopping or <c>--model auto</c>, the speed-ups are more reliable than the seconds. In
/// the JSON of <c>skein plan</c>, <c>machines</c> has the <c>plans</c> and <c>enough_machines</c>, and <c>auto</c> has the predicted gain
/// of <c>--strategy auto</c>.
/// </para>
/// </remarks>
internal static class ScalingPlanner
{
    private const double TrialSeconds = 10;
    private const int FewestTrialSteps = 20, CostMeasurements = 5;

    // In multiples of one worker's start, which grows with the same costs on a slower processor: the start of a launcher and its rank,
    // and the compilation that every rank repeats while it prepares, fits and scores.
    private const double StartOfLaunchedRank = 2.2, RepeatedWork = 1.5;

    // In the same unit: the trial steps and the probe of the link that choose the teams, and the compilation of the collectives.
    private const double Placement = 2;

    // The ranks of a team wait for the slowest in every step, and spend time on the bytes that they send.
    private const double TeamSlowdown = 1.2;

    // The system calls of a short message.
    private const double SecondsPerMessage = 1e-4;

    /// <summary>Returns the plans for some numbers of machines, of which the first must be 1.</summary>
    public static async Task<MachinePlan[]> PredictAsync(
        PreparedJob job, JobRunner runner, int[] machines, NetworkEmulation link, CancellationToken cancellationToken)
    {
        (FitCost cost, long rowBytes) = await MeasureCostAsync(job, cancellationToken);
        // A step of a job with several fits is a whole fit.
        double stepSeconds = cost.RepeatedSeconds + cost.DividedSeconds;
        long steps = cost.Fits > 1 ? 1 : Math.Max(FewestTrialSteps, (long)(TrialSeconds / stepSeconds));
        steps = Math.Min(steps, job.Spec.MaxSteps ?? long.MaxValue);
        TrainSummary trial = await RunTrialAsync(job.Spec with { Workers = null, MaxSteps = steps }, runner, cancellationToken);

        bool isWholeJob = trial.Steps < steps || steps == job.Spec.MaxSteps;
        double fitSeconds = isWholeJob ? trial.PhaseSeconds!["fit"] : ExtendFit(trial, cost);
        var alone = new JobOnOneMachine(trial.PhaseSeconds!, fitSeconds, cost, rowBytes, RowMemory.MeasureBudget(localWorkers: 1));
        return Array.ConvertAll(machines, count => Predict(count, alone, link));
    }

    /// <summary>Returns the plan for a number of machines.</summary>
    internal static MachinePlan Predict(int machines, JobOnOneMachine job, NetworkEmulation link)
    {
        (IReadOnlyDictionary<string, double> phases, double fitSeconds, FitCost cost, long rowBytes, long rowBudget) = job;
        double start = phases["start"];
        double readingAndScoring = phases["prepare"] + phases["score"];
        if (machines == 1) return new(1, 1, start + readingAndScoring + fitSeconds + phases["save"]);

        double latency = link.Latency.TotalSeconds + (SecondsPerMessage * (machines - 1));
        var cluster = new Cluster(machines, WorkersPerHost: 1, latency, link.BytesPerSecond);
        int teamSize = cost.ChooseTeamSize(cluster, rowBytes, RowMemory.CountWorkers(rowBytes, rowBudget, machines));
        double fitShare = cost.PredictSeconds(teamSize, cluster, rowBytes) / PredictAlone(cost);
        if (teamSize > 1) fitShare *= TeamSlowdown;
        double repeated = Math.Min(readingAndScoring, RepeatedWork * start);
        double divided = (readingAndScoring - repeated) / machines;
        double overhead = (StartOfLaunchedRank + Placement) * start;
        return new(machines, teamSize, overhead + repeated + divided + (fitShare * fitSeconds) + phases["save"]);
    }

    private static async Task<(FitCost Cost, long RowBytes)> MeasureCostAsync(PreparedJob job, CancellationToken cancellationToken)
    {
        NativeLibTorch.Load();
        // Prepared data can be loaded only once.
        job = await WorkerData.LoadAsync(job.Data.Splits is null ? job : JobResolver.PrepareData(job), cancellationToken);
        using TaskData data = job.Data;
        // One measurement is short, and the first also compiles code.
        FitCost[] costs = [.. Enumerable.Range(0, CostMeasurements).Select(_ => Measure()).OrderBy(PredictAlone)];
        return (costs[costs.Length / 2], data.CountRowBytes(ReadingGroup.Alone));

        FitCost Measure() => FitPlacement.MeasureCost(job) ?? throw new UsageException(
            "this job's time cannot be predicted, because its fit cannot be timed on the CPU or depends on the number of workers");
    }

    private static async Task<TrainSummary> RunTrialAsync(JobSpec spec, JobRunner runner, CancellationToken cancellationToken)
    {
        using var directory = new TemporaryDirectory("skein-plan-");
        JobResult result = await runner.RunIsolatedAsync(spec with { RunDirectory = directory.FullPath }, null, cancellationToken);
        return result.Summary ?? throw new InvalidOperationException($"the trial run failed: {result.Failure ?? "it was interrupted"}");
    }

    // Returns the time of the whole fit on one worker, from a trial that has ended before it.
    private static double ExtendFit(TrainSummary trial, FitCost cost)
    {
        double measured = trial.PhaseSeconds!["fit"];
        if (cost.Fits > 1) return Math.Max(measured, PredictAlone(cost));
        return measured + (Math.Max(0, cost.Steps - trial.Steps) * trial.WallSeconds / trial.Steps);
    }

    private static double PredictAlone(FitCost cost) => cost.PredictSeconds(1, new(1, 1, Latency: 0, BytesPerSecond: 1), rowBytes: 0);
}
