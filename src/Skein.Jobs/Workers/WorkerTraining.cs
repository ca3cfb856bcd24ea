using Skein.Collectives;
using Skein.Core.Runs;
using Skein.Hosting;
using Skein.Training;
using Skein.Training.Elastic;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>One worker's model, strategy and trainer, for as long as its process group stays the same.</summary>
internal sealed class WorkerTraining : IAsyncDisposable
{
    private readonly Worker worker;
    private readonly TrainingData data;
    private readonly JoinedStrategy job;
    private readonly CrossValidation? folds;
    private readonly RunRecording recording;
    private readonly StepAccount? account;
    private readonly TrainProgress? progress;
    private readonly DivergenceGuard? guard;
    private readonly QuantizationAwareTraining? quantization;
    private readonly GradualPruning? pruning;
    private readonly LearnerFit? learner;
    private readonly long parameterCount;
    private readonly long? trainableCount;
    private readonly long bytesBefore;

    private WorkerTraining(Worker worker, TrainingData data, JoinedStrategy job, CrossValidation? folds, bool isSuccessor)
    {
        (this.worker, this.data, this.job, this.folds) = (worker, data.PreprocessedBy(worker.Options.Workload), job, folds);
        (TrainOptions options, JobSpec spec, ProcessGroup? group) = (worker.Options, worker.Options.Spec, worker.Group);
        int rank = worker.RankIn(job);
        bool hasRun = options.Strategy.HasRunDirectory, ownsRun = hasRun && rank == 0;
        if (rank == 0 && !isSuccessor && job.Notice is { } notice) Messages.Inform(notice);

        parameterCount = worker.Model.parameters().Sum(static parameter => parameter.numel());
        trainableCount = LoraSettings.CountTrainable(worker.Model);
        if (trainableCount is not null && ownsRun && !isSuccessor)
        {
            Messages.Inform(
                $"LoRA: {Lora.Adapters(worker.Model).Count} adapters; training {trainableCount:N0} of {parameterCount:N0} parameters");
        }

        string? run = hasRun ? options.RunDirectory ?? RunFiles.LauncherDirectory : null;
        if (ownsRun) run = Path.GetFullPath(run ?? RunWriter.CreateDefaultDirectory(options.Workload.Name));
        // Launchers such as srun name no directory, so all ranks use rank 0's. A staging directory is each node's own.
        if (group is not null && options.RunUrl is null) run = group.GatherObjects(run)[0];
        if (ownsRun) ModelFolder.CheckReplaceable(Path.Combine(run!, ModelFolder.Name));
        // Now, because the other ranks start writing while rank 0 takes the lock.
        if (ownsRun && !isSuccessor && !RunDirectoryLock.IsKeptByLauncher(run!)) RunDirectoryLock.CheckAvailable(run!);
        recording = new RunRecording(worker, job, run, isSuccessor) { Folds = folds };
        progress = ownsRun ? new TrainProgress(options.Runner, run!, job.Choice) : null;
        account = spec.Where ? new StepAccount() : null;
        guard = spec.AllowNonFinite
            ? null
            : new DivergenceGuard(
                options.Strategy.SharesLosses ? group : null, rank, options.LearningRate, options.Strategy.LeavesOutNonFinite)
            { Diverging = recording.AddUnfinished };
        quantization = spec.QuantizationAware ? new() : null;
        pruning = spec.Sparsity is { } sparsity ? new(sparsity) : null;
        PlannedPause? pause = spec.PauseAt is { } fraction ? new(fraction) : null;
        GeneratorTurns? turns = options.UsesThreads ? new(options.Seed, rank) : null;
        Objective objective = options.Workload.Objective;
        // Anomaly detection must be the first to see a non-finite loss, to find its origin.
        if (guard is not null && !spec.DetectAnomaly) objective = objective.Watched(guard.Watch);
        Trainer = new Trainer(worker.Model, job.CreateOptimizer, objective)
        {
            Strategy = job.Strategy,
            Checkpoints = hasRun ? options.Checkpoints.ToOptions(run ?? "", options) : null,
            BatchSize = options.BatchSize,
            GradientAccumulation = options.GradientAccumulation,
            MaxSteps = worker.MaxSteps,
            MaxGradientNorm = options.Strategy is ServerTraining ? null : options.Defaults.MaxGradientNorm,
            Seed = options.Seed,
            Partition = options.Strategy.Partition,
            Slowdown = options.Straggler is { } straggler && straggler.Rank == rank ? straggler.Factor : 1,
            VerifyReplicas = spec.VerifyReplicas,
            DetectAnomaly = spec.DetectAnomaly,
            PlannedStep = spec.PlannedStep is { } planned ? TimeSpan.FromSeconds(planned) : null,
            LearningRate = ScheduleSettings.Of(options, data.Train.Count),
            MixedPrecision = PrecisionSettings.MixedOf(options.Precision),
            Validation = HeldOutSamples.ValidationOf(options, data),
            StepCompleted = account is null ? null : account.Add,
            // The guard is last, so that the step that ends the run is recorded.
            Callbacks =
                [.. new ITrainerCallback?[] { turns, quantization, pruning, pause, recording, progress, guard }.OfType<ITrainerCallback>()],
        };
        job.Configure?.Invoke(Trainer);
        // The trainer then only evaluates, and never creates its optimizer.
        if (TaskRegistry.Named(options.Workload.Name) is ILearnerTask task)
        {
            learner = new LearnerFit(task, worker, job.Strategy, recording, progress, Trainer.Checkpoints!);
        }

        bytesBefore = job.BytesSent();
    }

    public Trainer Trainer { get; }

    /// <summary>Creates the model and joins the other workers.</summary>
    /// <param name="options">The job, resolved for the current world size.</param>
    /// <param name="place">The worker's rank and rendezvous settings.</param>
    /// <param name="group">The process group, if the strategy has one.</param>
    /// <param name="device">The device to train on.</param>
    /// <param name="data">The workload's data.</param>
    /// <param name="isSuccessor">Whether an earlier generation of this elastic job has trained.</param>
    /// <param name="cancellationToken">Stops waiting for the others.</param>
    /// <exception cref="UsageException">A compression rule matches no parameter.</exception>
    public static async Task<WorkerTraining> JoinAsync(
        TrainOptions options, ProcessGroupOptions place, ProcessGroup? group, Device device, TrainingData data, bool isSuccessor,
        CancellationToken cancellationToken)
    {
        CrossValidation? folds = await CrossValidation.RunAsync(options, group, device, data, cancellationToken);
        nn.Module<Tensor, Tensor> model =
            options.Workload.CreateModel(options.Model, options.Seed, options.Strategy.Embedding).to(device);
        JoinedStrategy? job = null;
        try
        {
            if (options.Precision == "bf16") DeferredWeights.Cast(model, ScalarType.BFloat16);
            LoraSettings.Apply(options.Lora, model);
            WorkerMemory.Apply(options, model);
            CompressionSettings.CheckRules(options, model);
            var worker = new Worker(options, place, group, device, model, data.Train)
            {
                MaxSteps = folds?.LastStep(options, data) ?? options.Spec.MaxSteps,
            };
            job = await options.Strategy.JoinAsync(worker, cancellationToken);
            return new WorkerTraining(worker, data, job, folds, isSuccessor);
        }
        catch
        {
            if (job is not null) await job.DisposeAsync();
            model.Dispose();
            throw;
        }
    }

    /// <summary>Trains to the end.</summary>
    /// <exception cref="NonFiniteValueException">A value became NaN or infinite; the metrics record the step.</exception>
    public Task<TrainingReport> FitAsync(CancellationToken cancellationToken) =>
        learner?.RunAsync(data, cancellationToken) ?? Trainer.FitAsync(data.Train, worker.Options.Epochs, cancellationToken);

    /// <summary>Runs a learner in one generation of an elastic job; returns null if it has stopped to let new ranks in.</summary>
    public TrainingReport? Fit(ElasticLearner elastic, CancellationToken cancellationToken) =>
        learner!.Run(data, worker.Group!, elastic, cancellationToken);

    /// <summary>Saves a checkpoint after the current step. Thread-safe.</summary>
    public void RequestCheckpoint()
    {
        if (learner is null) Trainer.RequestCheckpoint();
        else learner.RequestCheckpoint();
    }

    /// <summary>Evaluates and saves the trained model. All workers call it; rank 0 writes and returns the summary.</summary>
    /// <param name="report">The report of the whole fit.</param>
    /// <param name="elastic">The costs of resizing; null if the job is not elastic.</param>
    /// <param name="cancellationToken">Stops the evaluation.</param>
    public async Task<TrainSummary?> ReportAsync(TrainingReport report, ElasticReport? elastic, CancellationToken cancellationToken)
    {
        TrainOptions options = worker.Options;
        long bytesSent = job.BytesSent() - bytesBefore;
        // A fit that its checkpoint had already completed never starts.
        recording.Begin();
        string? directory = recording.OwnedDirectory;
        TrainingData? heldOut = options.Spec.ValidationMetrics && folds is null ? data with { Test = data.Validation!.Data } : null;
        bool scoresItself = TaskRegistry.Named(options.Workload.Name) is ILearnerTask and IScoredTask;
        EvaluationReport? validation = heldOut is null ? folds?.Report() : await EvaluateAsync(heldOut);
        EvaluationReport evaluation = folds is not null && data.Test == data.Train ? validation! : await EvaluateAsync(data);
        if (!scoresItself)
        {
            guard?.Check(evaluation, report.Steps);
            recording.Add(evaluation, learner is null ? Trainer.Position.TotalSteps : report.Steps);
        }

        // Before the next collective, so that the other ranks are still there.
        IReadOnlyDictionary<string, double>? metrics = directory is null ? null : Measure(data);
        IReadOnlyDictionary<string, double>? heldOutMetrics = directory is null || heldOut is null ? null : Measure(heldOut);
        // Released programs read a language model's weights from the top of the run directory.
        string? file = options.Workload.Language is null || directory is null ? null : Path.Combine(directory, RunFiles.ModelWeights);
        string checksum = ParameterChecksum.Agree(job.Strategy, worker.Model, file);
        double peak = LanguageUsage.MeasurePeak(job.Strategy, options.Workload, worker.Device);
        RankUsage[] usage = RankUsage.Gather(job.Strategy, report, bytesSent);
        string? table = account is null ? null : AccountTable.Gather(job.Strategy, account);
        int restarts = elastic is null ? 0 : worker.Group!.GatherObjects(worker.Place.Restarts).Sum();
        if (worker.Group is { WorldSize: > 1 } group) NoticeLog.Record(group.GatherObjects(NoticeLog.All).SelectMany(static own => own));
        // The last moment at which all ranks can still save after a SIGTERM.
        await Trainer.ThrowIfCanceledAsync(cancellationToken);
        SavedModel? saved = SavedModel.Write(directory, worker, job.Strategy, data, quantization, folds);
        if (directory is null) return null;

        if (scoresItself && saved!.Score is { Loss: { } loss } score) recording.Add(evaluation = new(loss, null, score.Rows), report.Steps);
        var summary = TrainSummary.Of(options, worker.Group, parameterCount, report, evaluation, metrics, usage, checksum, directory);
        summary = saved!.AddTo(learner?.AddTo(summary) ?? summary.WithCheckpoints(Trainer));
        summary = summary with { TrainableParameters = trainableCount, Candidates = CandidateSummary.Of(worker.Model) };
        if (Trainer.MixedPrecision == MixedPrecision.Float16) summary = summary with { SkippedSteps = Trainer.OverflowSteps };
        if (validation is not null) summary = HeldOutSamples.AddTo(summary, validation, heldOutMetrics, saved);
        summary = ScoreWarnings.AddTo(summary, options, data, worker.Model, saved);
        if (report.End == FitEnd.Paused) summary = summary with { PausedAt = options.Spec.PauseAt };
        if (elastic is not null) summary = summary.WithGenerations(elastic) with { Restarts = restarts };
        summary = LanguageUsage.Add(await job.ReportAsync(summary, usage, cancellationToken), options.Workload, peak);
        if (options.RunUrl is { } url) summary = summary with { RunDirectory = url, ModelDirectory = $"{url}/{ModelFolder.Name}" };
        summary = await InitialScore.AddToAsync(summary, worker, data);
        if (DataChoice.NamesData(options.Spec) && data.Train is not OpaqueRows) TrainedSamples.Write(directory, options.Spec, data);
        summary = summary.WithJobNotices(isShown: options.Runner is { UseConsole: true, Json: false });
        recording.Finish(usage, summary);
        learner?.DiscardCheckpoints();
        await progress!.DisposeAsync();
        if (table is not null) Messages.Inform(table);
        options.Runner.Finished(summary);
        return summary;

        async Task<EvaluationReport> EvaluateAsync(TrainingData splits) =>
            scoresItself ? new(double.NaN, null, splits.Test.Count) : await Trainer.EvaluateAsync(splits.Test, cancellationToken);
    }

    /// <inheritdoc/>
    public async ValueTask DisposeAsync()
    {
        if (progress is not null) await progress.DisposeAsync();
        Trainer.Optimizer?.Dispose();
        pruning?.Dispose();
        recording.Dispose();
        await job.DisposeAsync();
        worker.Model.Dispose();
    }

    private IReadOnlyDictionary<string, double>? Measure(TrainingData splits)
    {
        worker.Model.eval();
        using var noGradients = no_grad();
        return worker.Options.Workload.Evaluate?.Invoke(worker.Model, splits.InMemory());
    }
}
