using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Jobs.Status;
using Skein.Training.Recording;
using Skein.Training.Reports;

namespace Skein.Jobs.Workers;

/// <summary>
/// Writes a worker's files in the run directory. It touches nothing until the fit starts, when the model, the strategy and any checkpoint
/// have been accepted, so a refused job leaves the previous run intact.
/// </summary>
/// <param name="worker">The worker.</param>
/// <param name="job">Its strategy.</param>
/// <param name="directory">The run directory; null on a rank that has none.</param>
internal sealed class RunRecording(Worker worker, JoinedStrategy job, string? directory) : IRunRecorder, IDisposable
{
    private readonly RunWriter? writer = directory is null ? null : new RunWriter(directory);
    private RecordStream? metrics;
    private RunRecorder? recorder;
    private RunEvents? events;
    private RunPublisher? publisher;
    private bool hasBegun;

    /// <summary>The run directory's absolute path, on rank 0 only.</summary>
    public string? OwnedDirectory => worker.RankIn(job) == 0 ? writer?.FullPath : null;

    /// <summary>What the fit counts; null until it starts.</summary>
    public StepPlan? Plan { get; private set; }

    /// <summary>Whether a network's validation may end its fit.</summary>
    public bool StopsEarly { get; set; }

    private WorkerStatus Status => worker.Options.Context.Status;

    public void OnFitStart(FitContext fit)
    {
        Plan = FitPlans.Describe(fit, worker, StopsEarly);
        Status.Step = fit.Position.TotalSteps;
        Begin();
        recorder?.OnFitStart(fit);
        if (OwnedDirectory is not null) ChoiceLog.Begin(writer!, fit.Strategy.Choices, fit.Position.TotalSteps);
    }

    public void OnStepStart(FitContext fit) => recorder?.OnStepStart(fit);

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        Status.Step = info.Step;
        recorder?.OnStepEnd(fit, info);
    }

    public void OnEvaluation(FitContext fit, EvaluationInfo evaluation) => recorder?.OnEvaluation(fit, evaluation);

    public void OnFitEnd(FitContext fit, TrainingReport report) => recorder?.OnFitEnd(fit, report);

    public void OnFitInterrupted(FitContext fit, Exception? exception) => recorder?.OnFitInterrupted(fit, exception);

    /// <summary>Takes over the directory, once. All workers call it.</summary>
    public void Begin()
    {
        if (hasBegun || worker.Fold is not null) return;
        // Some checks run on rank 0 only, and no rank may write before they have passed.
        if (!worker.IsSuccessor) worker.Group?.GatherObjects(true);
        hasBegun = true;
        worker.Group?.PublishFlightRecorder();
        worker.Team?.Watch.Begin();
        PreparedJob options = worker.Options;
        bool appends = worker.IsSuccessor || options.Checkpoints.Continues(options.RunDirectory);
        if (OwnedDirectory is { } run)
        {
            if (options.RunUrl is not null) ResultsClaim.Take(run);
            if (worker.IsSuccessor && options.RunUrl is { } url) new StagedRun(url, options.Spec.S3Endpoint).Inherit(run);
            writer!.Begin(appends, worker.Everyone?.Processes ?? (options.WorldSize > 1 ? Enumerable.Range(0, options.WorldSize) : []));
            TrainConfiguration settings = TrainConfiguration.Of(options) with
            {
                TrainSamples = options.Data.Rows,
                Progress = Plan,
                RateAfterDivergence = options.NetworkPlan is null ? null : PlanNotices.FindLowerRate(options),
            };
            JsonObject configuration = RunJson.ConfigurationOf(settings);
            if (!worker.IsSuccessor || !File.Exists(writer.PathOf(RunFiles.Job)))
            {
                options.ToRecord(run).Save(writer.PathOf(RunFiles.Job));
                // A fit that its checkpoint has already completed has neither a plan nor a step.
                if (appends) EarlierAttempts.Count(run, resumes: Status.Step > 0 || Plan is null).AddTo(configuration);
                RunResults.WriteConfiguration(writer, configuration);
                DataListing.WriteToRun(options, run);
                ResolvedJob.ReportUnused(options.Spec, options.Resolved);
                if (options.NetworkPlan is not null) ShowPlan();
            }
            else if (options is { NetworkPlan: not null, Spec.ElasticBatch: not null })
            {
                // The batch, the rate and the steps have changed with the workers.
                ShowPlan();
            }

            options.Resolved.IsRecorded = true;
            if (worker.IsSuccessor) writer.InheritMetrics(worker.Place.Rank);
            WriteFolds(writer);
            events = new RunEvents(run, configuration);
        }

        if (writer is not null) EnterStatus(writer.FullPath);
        metrics = writer?.RecordMetrics(OwnedDirectory is null ? RunFiles.RankMetrics(worker.Place.Rank) : RunFiles.Metrics, appends);
        // In a job that outlives a killed worker, that worker's buffered lines would leave a gap.
        bool endsWithWorker = options.Elastic is null && (options.Strategy.Traits.HasGroup || options.WorldSize == 1);
        if (metrics is null) return;
        recorder = new RunRecorder(metrics, job.BytesSent, endsWithWorker, OwnedDirectory is null ? null : writer, events?.Writer)
        {
            WorldSize = options.WorldSize,
            Transport = worker.Group?.TransportName,
        };
    }

    /// <summary>Records a step that a non-finite value has ended.</summary>
    public void AddUnfinished(long step) => recorder?.AddUnfinished(step);

    /// <summary>Records where a learner without gradients starts.</summary>
    public void Start(StepPlan plan, TrainingPosition position, TrainingGeneration? generation)
    {
        Plan = plan;
        Status.Step = position.TotalSteps;
        Begin();
        recorder?.Start(position, generation);
        recorder?.StartStep(position);
    }

    /// <summary>Records a learner's step, and any evaluation after it.</summary>
    public void Add(StepInfo step, EvaluationInfo? evaluation)
    {
        Status.Step = step.Step;
        recorder?.AddStep(step, evaluation);
    }

    /// <summary>Records the final evaluation.</summary>
    public void Add(EvaluationReport evaluation, long totalSteps) => recorder?.AddEvaluation(evaluation, totalSteps);

    /// <summary>Writes the results, on rank 0.</summary>
    public void Finish(IEnumerable<RankUsage> usage, TrainSummary summary)
    {
        foreach (RankUsage rank in usage) metrics!.Write([.. JsonSerializer.SerializeToUtf8Bytes(rank, TrainSummary.Json), (byte)'\n']);
        RunResults.WriteSummary(writer!, summary, TrainSummary.Json);
        Status.Step = summary.Steps;
    }

    /// <summary>Commits the results that <see cref="Finish"/> has written, on rank 0. Blocks until a bucket has the model.</summary>
    /// <exception cref="IOException">The upload failed. The bucket still has a whole model, if it had one.</exception>
    public void Commit() => publisher!.Commit();

    /// <inheritdoc cref="RunPublisher.Reject"/>
    public void Reject(string reason) => publisher!.Reject(reason);

    public void Dispose()
    {
        publisher?.Dispose();
        metrics?.Dispose();
        events?.Dispose();
        writer?.Dispose();
    }

    private void ShowPlan()
    {
        PreparedJob job = worker.Options with { NetworkPlan = FitPlans.CorrectSteps(worker, Plan) };
        foreach (string line in PlanText.Describe(job.Plan)) Messages.Inform(line);
        foreach (Notice notice in PlanNotices.List(job)) NoticeLog.Raise(notice);
    }

    private void WriteFolds(RunWriter run)
    {
        if (worker.Folds is not { } folds) return;
        // A later generation only repeats the file, and has trained state to lose.
        if (worker.IsSuccessor) RecordFailure.Tolerate(() => run.Write(RunFiles.Folds, folds));
        else run.Write(RunFiles.Folds, folds);
    }

    private void EnterStatus(string run)
    {
        bool continues = worker.IsSuccessor || worker.Group?.Generation > 0;
        var file = new StatusFile(WorkerOutcome.Locate(worker.Options, worker.Place, run)) { Continues = continues };
        if (OwnedDirectory is null)
        {
            bool isNeeded = worker.Options.Strategy.Traits.NeedsEveryWorker;
            Status.Enter(file, worker.Place, isNeeded ? WorkerRole.Member : WorkerRole.Dispensable);
            return;
        }

        Status.Enter(file, worker.Place, WorkerRole.Owner);
        publisher = new(file, Status);
    }
}
