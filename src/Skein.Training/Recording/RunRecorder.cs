using Skein.Core.Runs;
using Skein.Training.Callbacks;
using Skein.Training.Reports;
using Skein.Training.Strategies;
using Skein.Training.Telemetry;

namespace Skein.Training.Recording;

/// <summary>A callback that records the run. Under <c>skein launch --run-dir</c>, a trainer without one gets one automatically.</summary>
internal interface IRunRecorder : IStepReporter;

/// <summary>
/// Records one rank's fits in a run directory: step metrics, and on the first rank TensorBoard events and membership. Short steps are
/// aggregated once a run is long, so that a rank writes less than 50 MB an hour. Not thread-safe.
/// </summary>
internal sealed class RunRecorder : IRunRecorder
{
    private readonly StepLog log;
    private readonly RunWriter? run;
    private readonly TensorBoardWriter? writer;
    private readonly StepEvents? events;
    private (long Step, EvaluationReport Report)? unshown;
    private long lastStep = -1;
    private long? replacesFrom;
    private bool hasMembership;

    /// <summary>Creates a recorder. The caller keeps ownership of all arguments.</summary>
    /// <param name="metrics">This rank's metrics file.</param>
    /// <param name="bytesSent">Returns how many bytes this rank has sent so far; null if that is unknown.</param>
    /// <param name="isBatched">As <see cref="StepLog.IsBatched"/>. False for a job that outlives a killed worker.</param>
    /// <param name="run">The run directory on the first rank; null on the others.</param>
    /// <param name="tensorBoard">The event file on the first rank; null on the others.</param>
    public RunRecorder(Stream metrics, Func<long>? bytesSent, bool isBatched, RunWriter? run, TensorBoardWriter? tensorBoard)
        : this(metrics, bytesSent, isBatched, run, tensorBoard, TimeProvider.System) { }

    internal RunRecorder(
        Stream metrics, Func<long>? bytesSent, bool isBatched, RunWriter? run, TensorBoardWriter? tensorBoard, TimeProvider clock)
    {
        (this.run, writer, events) = (run, tensorBoard, tensorBoard is null ? null : new StepEvents(tensorBoard));
        log = new StepLog(metrics, bytesSent, clock)
        {
            IsBatched = isBatched,
            Aggregator = new StepAggregator(metrics.Length),
            Copy = events is null ? null : events.Add,
        };
    }

    /// <summary>The number of processes in a job that is not elastic, for its membership record. Default: 1.</summary>
    public int WorldSize { get; init; } = 1;

    /// <summary>The transport of a job that is not elastic, for its membership record; null without a process group.</summary>
    public string? Transport { get; init; }

    /// <summary>The run's steps before the current trainer's first one.</summary>
    internal long StepOffset { get; set; }

    /// <inheritdoc/>
    public void OnFitStart(FitContext fit)
    {
        Start(fit.Position, fit.Generation);
        // Skipped steps write no lines that would replace those from before a rollback.
        replacesFrom = fit.SkipsNextStep ? lastStep + 1 : null;
    }

    /// <inheritdoc/>
    public void OnStepStart(FitContext fit) => StartStep(fit.Position);

    /// <summary>Records the start of a fit, with its generation if it is elastic.</summary>
    internal void Start(TrainingPosition position, TrainingGeneration? generation)
    {
        long step = StepOffset + position.TotalSteps;
        if (step < lastStep || (lastStep < 0 && (step > 0 || generation?.Generation > 0))) writer?.Purge(step + 1);
        lastStep = step;
        if (generation is not null && run is not null) Add(generation);
    }

    /// <summary>Records the membership of a job that is not elastic, before its first step.</summary>
    internal void StartStep(TrainingPosition position)
    {
        if (hasMembership || run is null) return;
        Add(new TrainingGeneration
        {
            Generation = 0,
            Step = position.TotalSteps,
            Samples = position.TotalSamples,
            WorldSize = WorldSize,
            Members = [.. Enumerable.Range(0, WorldSize)],
            Transport = Transport,
            Lost = 0,
            Joined = 0,
            StepsLost = 0,
            Reason = "all have come",
            Time = TimeProvider.System.GetUtcNow().UtcDateTime,
        });
    }

    /// <inheritdoc/>
    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        (lastStep, unshown) = (StepOffset + fit.Position.TotalSteps, null);
        log.Add(info with { Step = lastStep, ReplacesFrom = replacesFrom });
        replacesFrom = null;
    }

    /// <inheritdoc/>
    public void OnEvaluation(FitContext fit, EvaluationInfo evaluation)
    {
        log.Add(evaluation);
        unshown = (lastStep, evaluation.Report);
    }

    /// <inheritdoc/>
    public void OnFitEnd(FitContext fit, TrainingReport report) => Flush();

    /// <inheritdoc/>
    public void OnFitInterrupted(FitContext fit, Exception? exception)
    {
        try
        {
            if (exception is NonFiniteValueException error) AddUnfinished(error.Step);
            Flush();
        }
        catch (IOException) when (exception is not null)
        {
            // The fit's own failure is the one to report.
        }
    }

    /// <summary>Records an evaluation that ran outside a fit.</summary>
    /// <param name="report">The evaluation.</param>
    /// <param name="step">The step whose parameters it measured; null for the last one recorded.</param>
    public void AddEvaluation(EvaluationReport report, long? step = null)
    {
        log.Add(report);
        unshown = (step ?? Math.Max(0, lastStep), report);
        Flush();
    }

    /// <summary>Records a step that this rank abandoned because its loss was NaN or infinite.</summary>
    /// <param name="totalSteps">The step's number across the trainer's fits, from 1.</param>
    public void AddUnfinished(long totalSteps) => log.AddUnfinished(StepOffset + totalSteps);

    /// <summary>Records a step that no trainer took, with any evaluation after it.</summary>
    internal void AddStep(StepInfo info, EvaluationInfo? evaluation)
    {
        (lastStep, unshown) = (info.Step, evaluation is null ? null : (info.Step, evaluation.Report));
        // Its loss is measured after the step too, so they share a line.
        if (evaluation is not null) log.Add(evaluation);
        log.Add(info);
        Flush();
    }

    private void Add(TrainingGeneration generation)
    {
        hasMembership = true;
        RecordFailure.Tolerate(() =>
        {
            // A program may write its generations to the same file.
            IReadOnlyList<Began> known = RunReader.ReadLog<Began>(run!.FullPath, RunFiles.Membership);
            if (known is [.., var last] && last.Time == generation.Time) return;
            run.Append(RunFiles.Membership, generation);
        });
    }

    private void Flush()
    {
        log.Flush();
        if (unshown is var (step, report)) events?.Add(step, report);
        unshown = null;
        writer?.Flush();
    }

    private sealed record Began(DateTime Time);
}
