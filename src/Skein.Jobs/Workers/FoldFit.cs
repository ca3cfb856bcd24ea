using Skein.Core;
using Skein.Data.Preprocessing.Decisions;
using Skein.Jobs.Resolving.Plan;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Replication;
using TorchSharp;

namespace Skein.Jobs.Workers;

/// <summary>One of the fits that precede the final one: a fold, or the fit that gives a refitted job its score.</summary>
/// <param name="Index">Its number, from 0.</param>
/// <param name="Saving">Its own checkpoints.</param>
/// <param name="Decisions">Its own decisions about the data.</param>
/// <param name="IsShown">Whether this rank prints its progress.</param>
internal sealed record FoldFit(int Index, CheckpointOptions Saving, RunDecisions Decisions, bool IsShown)
{
    /// <summary>
    /// Returns whether a job's folds need all its workers and its strategy, because these shape the model. Any other fold learns the same
    /// on any team.
    /// </summary>
    public static bool NeedsAllWorkers(PreparedJob job) => !job.Strategy.Traits.IsExact || job.Spec.ElasticBatch is not null;

    /// <summary>Returns the number of steps in a <see cref="FoldResult.Length"/> of 1: for a network, those of all epochs.</summary>
    public static double UnitOfLength(PreparedJob options) =>
        options.Network is null ? 1 : options.Plan.ScheduledSteps!.Value;

    /// <summary>Fits the fold's preprocessing and model, and predicts its rows. All ranks of the team call it.</summary>
    /// <param name="job">The worker of the whole job.</param>
    /// <param name="team">The ranks that fit the fold.</param>
    /// <param name="control">Decides whether a cancelled fit saves.</param>
    /// <param name="interval">See <see cref="OutOfFold.Interval"/>.</param>
    /// <param name="cancellationToken">Stops the fit.</param>
    /// <returns>Null if the fit has saved and paused, so that new ranks can join.</returns>
    /// <exception cref="UsageException">The fold's training rows are not enough to learn from, or its training diverges.</exception>
    public async Task<FoldResult?> RunAsync(
        Worker job, ProcessGroup team, FitControl control, int interval, CancellationToken cancellationToken)
    {
        ProcessGroup? group = team.WorldSize > 1 || NeedsAllWorkers(job.Options) ? team : null;
        PreparedJob options = await LoadAsync(job.Options, group, cancellationToken);
        using TaskData data = options.Data;
        await using var supervisor = new Supervisor(null, control) { Group = group, IsQuiet = job.Generations is not null };
        FoldResult? result = null;
        try
        {
            await supervisor.RunAsync(FitAndPredictAsync, cancellationToken);
            return result;
        }
        catch (DivergenceException) when (IsRequested(options))
        {
            throw Diverged(options);
        }
        catch (ReplicaMismatchException error) when (job.Generations is not null && IsOdd(error))
        {
            // Otherwise this rank would rejoin the job with the others, and corrupt the fold again.
            throw new InvalidOperationException(error.Message, error);
        }
        catch (OperationCanceledException) when (IsShown && !control.SavesOnStop(cancellationToken))
        {
            supervisor.ReportUnsavedSteps();
            throw;
        }

        bool IsOdd(ReplicaMismatchException error) => error.OddRanks.Count == 0 || error.OddRanks.Contains(team.Rank);

        async Task<bool> FitAndPredictAsync()
        {
            var worker = new Worker(options, job.Place, group, job.Device) { Fold = this };
            var fit = (WorkerFit)await WorkerFit.CreateAsync(worker, cancellationToken);
            if (await supervisor.FitAsync(fit, cancellationToken)) result = await PredictAsync(fit, interval, cancellationToken);
            return true;
        }
    }

    private async Task<PreparedJob> LoadAsync(PreparedJob job, ProcessGroup? group, CancellationToken cancellationToken)
    {
        bool keepsStrategy = NeedsAllWorkers(job);
        PreparedJob options = (keepsStrategy ? job : WithoutStrategy(job)) with { Context = job.Context with { Phases = new() } };
        options = JobResolver.PrepareData(options with { Decisions = Decisions }, group, Index);
        options = await WorkerData.LoadAsync(options, cancellationToken);
        if (!keepsStrategy && group is not null) options = options with { Strategy = new DataParallelTraining(options, backups: 0) };
        // To the job, all of a fold's time is part of the fit. Pauses, faults and timings concern the final fit.
        JobSpec spec = options.Spec with { PauseAt = null, Where = false };
        return options with { Spec = spec, Context = job.Context with { Phases = new(), Status = new() }, Straggler = null };
    }

    private static PreparedJob WithoutStrategy(PreparedJob job) => job with
    {
        Strategy = new SingleTraining(),
        StrategyKind = SingleTraining.Kind,
        WorldSize = 1,
        Compression = null,
        Elastic = null,
        Redundancy = null,
    };

    private async Task<FoldResult> PredictAsync(WorkerFit fit, int interval, CancellationToken cancellationToken)
    {
        Worker worker = fit.Worker;
        (double? length, double? loss) = await fit.MeasureFoldAsync(cancellationToken);
        if (!double.IsFinite(loss ?? 0)) throw Diverged(worker.Options);
        if (worker.Options.Precision == "bf16") worker.Model.to(ScalarType.Float32);
        worker.Model.eval();
        TaskData data = worker.Options.Data;
        var context = new ScoreContext(data, data.Describe(worker.Options.Model), worker.Model, SharedReading.Of(worker.Group));
        return FoldResult.Of(context with { MicroBatch = WorkerMemory.FindScoringLimit(worker.Options) }, loss, length, interval);
    }

    // A job that refits by default must fail as it would without the refit.
    private static bool IsRequested(PreparedJob options) => options.Spec is not { Folds: null, Refit: false };

    private Exception Diverged(PreparedJob options) => IsRequested(options)
        ? new UsageException($"the loss of fold {Index + 1} is NaN or infinite: {PlanNotices.AdviseLowerRate(options)}")
        : new DivergenceException($"the held-out loss is NaN or infinite; {PlanNotices.AdviseLowerRate(options)}");
}
