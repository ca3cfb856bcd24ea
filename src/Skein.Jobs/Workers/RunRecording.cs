using Skein.Core.Runs;
using Skein.Training;
using Skein.Training.Elastic;

namespace Skein.Jobs;

/// <summary>
/// Writes a worker's files in the run directory. It touches nothing until the fit starts, when the model, the strategy and any checkpoint
/// have been accepted, so a refused job leaves the previous run intact.
/// </summary>
/// <param name="worker">The worker.</param>
/// <param name="job">Its strategy.</param>
/// <param name="directory">The run directory; null on a rank that has none.</param>
/// <param name="isSuccessor">Whether an earlier generation of this elastic job has trained.</param>
internal sealed class RunRecording(Worker worker, JoinedStrategy job, string? directory, bool isSuccessor) : ITrainerCallback, IDisposable
{
    private readonly RunWriter? writer = directory is null ? null : new RunWriter(directory);
    private readonly List<TrainingGeneration> generations = [];
    private Stream? metrics;
    private StepLog? log;
    private RunEvents? events;
    private bool hasBegun, hasMembers = worker.Options.Elastic is not null;

    /// <summary>The run directory's absolute path, on rank 0 only.</summary>
    public string? OwnedDirectory => worker.RankIn(job) == 0 ? writer!.FullPath : null;

    public void OnFitStart(FitContext fit) => Begin();

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        if (!hasMembers) AddFixedMembers(fit.Position, info);
        log?.Add(info);
        events?.Add(info, fit.Position.TotalSteps);
    }

    public void OnEvaluation(FitContext fit, EvaluationInfo evaluation)
    {
        log?.Add(evaluation);
        events?.Add(evaluation.Report, fit.Position.TotalSteps);
    }

    /// <summary>Takes over the directory, once. All workers call it.</summary>
    public void Begin()
    {
        if (hasBegun) return;
        // Some checks run on rank 0 only, and no rank may write before they have passed.
        if (!isSuccessor) worker.Group?.GatherObjects(true);
        hasBegun = true;
        TrainOptions options = worker.Options;
        bool appends = isSuccessor || options.Checkpoints.Continues(options.RunDirectory);
        if (OwnedDirectory is { } run)
        {
            writer!.Begin(appends, worker.Group?.Processes ?? (options.WorldSize > 1 ? Enumerable.Range(0, options.WorldSize) : []));
            var configuration = TrainConfiguration.Of(options) with { TrainSamples = worker.Data.Count };
            if (!isSuccessor || !File.Exists(writer.PathOf(RunFiles.Job)))
            {
                options.ToRecord(run).Save(writer.PathOf(RunFiles.Job));
                writer.Write(RunFiles.Configuration, configuration, TrainSummary.Json);
            }

            events = new RunEvents(run, configuration);
            foreach (TrainingGeneration generation in generations) Add(generation);
        }

        metrics = writer?.OpenMetrics(OwnedDirectory is null ? RunFiles.RankMetrics(worker.Place.Rank) : RunFiles.Metrics, appends);
        // In a job that outlives a killed worker, that worker's buffered lines would leave a gap.
        bool endsWithWorker = options.Elastic is null && (options.Strategy.HasGroup || options.WorldSize == 1);
        log = metrics is null ? null : new StepLog(metrics, job.BytesSent) { IsBatched = endsWithWorker };
    }

    /// <summary>Records which workers train from which step on.</summary>
    public void Add(TrainingGeneration generation)
    {
        if (!hasBegun) generations.Add(generation);
        else if (OwnedDirectory is not null) writer!.Append(RunFiles.Membership, generation);
    }

    /// <summary>Records a step that a non-finite value has ended.</summary>
    public void AddUnfinished(long step) => log?.AddUnfinished(step);

    public void Flush() => log?.Flush();

    /// <summary>Records the final evaluation.</summary>
    public void Add(EvaluationReport evaluation, long totalSteps) => events?.Add(evaluation, totalSteps);

    /// <summary>Writes the results, on rank 0.</summary>
    public void Finish(IEnumerable<RankUsage> usage, TrainSummary summary)
    {
        foreach (RankUsage rank in usage) writer!.Append(RunFiles.Metrics, rank, TrainSummary.Json);
        writer!.Write(RunFiles.Summary, summary, TrainSummary.Json);
    }

    public void Dispose()
    {
        metrics?.Dispose();
        events?.Dispose();
        writer?.Dispose();
    }

    // After the first step, because only then is it known where a resumed run continues.
    private void AddFixedMembers(TrainingPosition position, StepInfo step)
    {
        hasMembers = true;
        Add(new TrainingGeneration
        {
            Generation = 0,
            Step = position.TotalSteps - 1,
            Samples = position.TotalSamples - step.Samples,
            WorldSize = worker.Options.WorldSize,
            Members = [.. Enumerable.Range(0, worker.Options.WorldSize)],
            Transport = worker.Group?.TransportName,
            Lost = 0,
            Joined = 0,
            StepsLost = 0,
            Reason = "all have come",
            Time = TimeProvider.System.GetUtcNow().UtcDateTime,
        });
    }
}
