using System.Diagnostics.CodeAnalysis;
using Skein.Collectives.Rendezvous;
using Skein.Data.Prediction;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Jobs.Results.Outcome;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Loop.Balancing;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Models;
using Skein.Training.Telemetry;
using Skein.Workloads.Language;
using Skein.Workloads.Recovery;
using TorchSharp;

namespace Skein.Jobs.Workers;

/// <summary>Fits a task's network with a <see cref="Skein.Training.Trainer"/>, under any strategy.</summary>
internal sealed class NetworkFit : WorkerFit
{
    private const string TestPrefix = "test_";

    private readonly TrainerFit<(Tensor Features, Tensor Labels)> fit;
    private readonly StepAccount? account;
    private readonly DivergenceGuard? guard;
    private readonly QuantizationAwareTraining? quantization;
    private readonly GradualPruning? pruning;
    private readonly RowLoans? loans;
    private readonly WorkerShare share;
    private readonly HeldOutLinks heldOutLinks;
    private readonly StartingScore? start;
    private readonly long parameterCount;
    private readonly long? trainableCount;
    private readonly double? flopsPerSample;
    private string? accountTable;
    private EvaluationReport? test;
    private EvaluationReport? unseenTest;
    private double[] blockLosses = [];

    private NetworkFit(Worker worker, JoinedStrategy job, string? run, BalanceMode balance, double? flopsPerSample)
        : base(worker, job, run)
    {
        this.flopsPerSample = flopsPerSample;
        PreparedJob options = Options;
        JobSpec spec = options.Spec;
        int rank = worker.RankIn(job);
        parameterCount = options.Task.CountValues(worker.Model);
        trainableCount = LoraSettings.CountTrainable(worker.Model);
        if (Recording.OwnedDirectory is not null && !worker.IsSuccessor) ReportSize();

        bool synchronizesNorms = SynchronizeBatchNorm();
        account = spec.Where ? new StepAccount() : null;
        string rateAdvice = PlanNotices.AdviseLowerRate(options);
        guard = spec.AllowNonFinite
            ? null
            : new DivergenceGuard(
                options.Strategy.Traits.AllReducesLoss ? worker.Group : null, rank, rateAdvice, options.Strategy.Traits.SkipsNonFiniteSteps)
            {
                Diverging = Recording.AddUnfinished,
                AdviseOnLossyMethods = () => TrainingOutcome.AdviseOnLossyOptions(options),
                UsesFloat16 = options.Precision == PrecisionSettings.MixedFloat16,
            };
        quantization = spec.QuantizationAware ? new() : null;
        pruning = spec.Sparsity is { } sparsity ? new(sparsity) : null;
        PlannedPause? pause = spec.PauseAt is { } fraction ? new(fraction) : null;
        GeneratorTurns? turns = options.UsesThreads ? new(options.Seed, rank) : null;
        Objective objective = options.Workload.Objective;
        // Anomaly detection must be the first to see a non-finite loss, to find its origin.
        DivergenceGuard? watching = spec.DetectAnomaly ? null : guard;
        bool isOnGpu = worker.Device.type == DeviceType.CUDA;
        if (watching is not null && !isOnGpu) objective = objective.Watched(watching.Watch);
        loans = worker.Fold is null ? WorkerBalance.CreateLoans(worker) : null;
        share = new WorkerShare(worker);
        heldOutLinks = new HeldOutLinks(worker);
        if (Recording.OwnedDirectory is not null) WorkerShare.NoteUndivided(worker);
        if (Recording.OwnedDirectory is not null) BFloat16Advice.NoteUnused(options, flopsPerSample);
        bool measuresStart = Splits.BaseComparison is not null && options.Strategy.Traits.CanValidate;
        start = measuresStart ? new(Splits, TextBlocks.Cut(Splits, heldOutLinks), MeasureStart, AnsweringModel) : null;
        // The guard is last, so that the step that ends the run is recorded.
        ITrainerCallback?[] callbacks = [turns, quantization, pruning, pause, Recording, start, Progress, guard];
        bool isLimitedByFolds = worker.Folds is not null && worker.MaxSteps != spec.MaxSteps;
        var budget = new FitBudget(options.Plan.SampleBudget, isLimitedByFolds ? worker.MaxSteps : null, spec.DecaySteps);
        Trainer = new Trainer(worker.Model, job.CreateOptimizer, objective)
        {
            Strategy = job.Strategy,
            Checkpoints = OutlinedCheckpoints.AddOutline(Saving, worker, run),
            BatchSize = options.Plan.BatchSize,
            GradientAccumulation = options.Plan.GradientAccumulation,
            Mixing = share.Mixing,
            MoveRows = loans is null ? null : loans.Move,
            MaxSteps = spec.MaxSteps,
            MaxGradientNorm = options.Plan.MaxGradientNorm,
            SkipSteps = worker.Fold is null ? SkipSettings.Resolve(options).Ranges : [],
            Seed = options.Seed,
            Partition = options.Strategy.Partition,
            Slowdown = options.Straggler is { } straggler && straggler.Rank == rank ? straggler.Factor : 1,
            VerifyReplicas = spec.VerifyReplicas,
            DetectAnomaly = spec.DetectAnomaly,
            PlannedStep = spec.PlannedStep is { } planned ? TimeSpan.FromSeconds(planned) : null,
            LearningRate = new RateSchedule(options.Plan, spec, budget).ComputeRate,
            MixedPrecision = options.MixedPrecision,
            Validation = heldOutLinks.Connect(ValidationOf(options, Splits, worker.Model)),
            StepCompleted = account is null ? null : account.Add,
            Callbacks = [.. callbacks.OfType<ITrainerCallback>()],
        };
        Trainer.Core.Budget = budget;
        Trainer.Core.OwnsModel = true;
        Trainer.Core.FusesOperators = !options.Spec.Unfused;
        Trainer.Core.Replicas.NothingToCompare = _ => NoticeLog.Raise(
            NoticeCode.UnusedOption, $"--verify-replicas has no effect: --strategy {options.Strategy.Name} keeps no identical replicas");
        Recording.StopsEarly = Trainer.Validation?.Patience is not null;
        // Reading each loss at once would make the host wait for the GPU.
        if (watching is not null && isOnGpu) Trainer.Core.LossRead = watching.Watch;
        Trainer.Core.DivergenceRemedy = DivergenceGuard.RemedyFor(rateAdvice, spec.AllowNonFinite);
        // Finding out would rewind the generator, which workers that are threads share.
        Trainer.Core.CallsCollectives = synchronizesNorms;
        Trainer.Core.MemoryRemedy = capacity => MemoryAdvice.ForFullGpu(options, capacity);
        if (Recording.OwnedDirectory is not null) PrecisionSettings.RaiseNotices(options);
        Trainer.Core.Balancer.Mode = balance;
        if (worker.Fold is null) ChoiceLog.FollowIfReplaying(job.Strategy);
        job.Configure?.Invoke(Trainer);
        fit = new(Trainer, share.Training, options.Plan.EpochLimit, ReleaseAsync);
    }

    public Trainer Trainer { get; }

    public override TrainingReport? Report => fit.Report;

    public override long Steps => fit.Steps;

    public override bool HasState => fit.HasState && Options.Strategy.Traits.HasRunDirectory && !LeavesLastSaveToOthers;

    public override TrainingCheckpoints? Checkpoints => fit.Checkpoints;

    public override EmergencyCheckpoint? Emergency => fit.Emergency;

    private TrainingData Splits => Worker.Splits;

    // With divided data any loss ends the job, and a request for samples may be the only one to notice that of rank 0.
    private bool LeavesLastSaveToOthers => Job.Strategy.Queue is { LeavesLastSaveToOthers: true } && Splits.Train.RowPartition is null;

    private long? BestStep =>
        Trainer.Validation is { KeepBest: true } ? Report!.Evaluations.LastOrDefault(static one => one.IsBest)?.Step : null;

    // A divided model would take a collective pass over all of its layers for each token.
    private nn.Module<Tensor, Tensor>? AnsweringModel =>
        Recording.OwnedDirectory is null || Options.Strategy.Traits.ShardsModel ? null : Worker.Model;

    /// <exception cref="UsageException">An option does not suit the model.</exception>
    public static Task<NetworkFit> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        BalanceMode balance = worker.Fold is null ? WorkerBalance.ChooseMode(worker) : BalanceMode.Off;
        double? flops = null;
        return JoinAsync(worker, Adapt, (joined, job, run) => new NetworkFit(joined, job, run, balance, flops), cancellationToken);

        void Adapt(nn.Module<Tensor, Tensor> model)
        {
            flops = DeviceUsage.CountFlops(worker.Options, model);
            if (worker.Options.Precision == "bf16") DeferredWeights.Cast(model, ScalarType.BFloat16);
            LoraSettings.Apply(worker.Options.Lora, model);
            WorkerMemory.Apply(worker.Options, model);
            CompressionSettings.CheckRules(worker.Options, model);
        }
    }

    /// <summary>Gives batch norm the statistics of all ranks if the hosts' own data may differ, and returns whether it has.</summary>
    /// <remarks>Otherwise each rank would normalize its site's appearance away, which the saved model cannot do.</remarks>
    private bool SynchronizeBatchNorm()
    {
        bool mayDiffer = Options.Spec.LocalData && Splits.Train is { RowPartition: not null, HasRepresentativeShards: false };
        if (!mayDiffer || Job.Strategy is not DataParallel { WorldSize: > 1 } strategy) return false;
        SyncBatchNorm.Convert(Worker.Model, strategy);
        return SyncBatchNorm.IsIn(Worker.Model);
    }

    /// <summary>Returns how a trainer validates during the fit; null if it does not.</summary>
    private static Validation<(Tensor Features, Tensor Labels)>? ValidationOf(PreparedJob options, TrainingData data, nn.Module model)
    {
        // After cross-validation no rows are held out.
        if (options.Data.Options.ScoredFits is not null && data.Validation is null) return null;
        Validation<(Tensor Features, Tensor Labels)>? validation = options.Strategy.Traits.CanValidate ? data.Validation : null;
        if (validation is not null) validation = validation with { Patience = options.Plan.Choice!.Recipe.Patience };
        if (validation is { IncludesEnds: true }) validation = ValidationPace.Apply(validation, options, data.Train.Count);
        if (validation is not null && data.Validations is { } count) validation = ValidationPace.Spread(validation, options, count);
        if (validation is { KeepBest: true } && ModuleTree.OfType<RemoteEmbedding>(model).Any())
        {
            validation = validation with { KeepBest = false };
            NoticeLog.Raise(NoticeCode.ChangedRecipe,
                "this job keeps its last epoch, because the servers hold no earlier copy of their embedding tables: use --strategy ddp to "
                + "keep the best one");
        }

        // An earlier model has not reached the final sparsity.
        if (validation is not null && options.Spec.Sparsity is not null) validation = validation with { Patience = null, KeepBest = false };
        if (validation is { KeepBest: true }) validation = validation with { Metric = EpochChoice.For(options.Data) };
        else if (data.Target is { Metric: { } metric, OptimizesDecisions: false }) ReportIdleMetric(options, metric);
        return options.Spec.EvaluateEvery is { } every ? (validation ?? new(data.Test)) with { EverySteps = every } : validation;
    }

    private static void ReportIdleMetric(PreparedJob options, string metric)
    {
        string problem = $"--metric {metric} chooses nothing, because this job keeps its last epoch";
        // The option of an initial model or of a stored run cannot be removed.
        if (options is { Spec.Metric: not null, Continued: null }) throw new UsageException($"{problem}: remove --metric");
        if (!LauncherEnvironment.HasRank() || LauncherEnvironment.Read().Rank == 0) NoticeLog.Raise(NoticeCode.UnusedOption, problem);
    }

    public override Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        // The ranks of a divided model can only save together, so they wait for each other to the end.
        if (!Options.Strategy.Traits.ShardsModel) supervision.Control.AbandonData = share.Abandon;
        return fit.RunAsync(supervision, cancellationToken);
    }

    public override FitSnapshot? Capture(Exception? cause) => fit.Capture(cause);

    public override async Task<(double? Length, double? Loss)> MeasureFoldAsync(CancellationToken cancellationToken)
    {
        long? bestStep = Report!.Steps != Options.Spec.MaxSteps ? BestStep : null;
        EvaluationReport test = await EvaluateAsync(Splits.Test, cancellationToken);
        return (bestStep / FoldFit.UnitOfLength(Options), test.Loss);
    }

    [SuppressMessage("Usage", "CA2215", Justification = "The trainer's fit calls the base method after its own cleanup.")]
    public override ValueTask DisposeAsync() => fit.DisposeAsync();

    protected override async Task<Func<TrainSummary, TrainSummary>> MeasureModelAsync(CancellationToken cancellationToken)
    {
        bool isLeftToScoring = NetworkSaving.MeasuresLoss(Options);
        // As an evaluation would, in case the fit was skipped because its checkpoint had completed it.
        if (isLeftToScoring) Job.Strategy.SynchronizeBuffers();
        blockLosses = await TextBlocks.EvaluateAsync(Splits, block => EvaluateAsync(block, cancellationToken), heldOutLinks);
        bool validates = !isLeftToScoring && Data.Options is { ValidationMetrics: true, ScoredFits: null };
        TrainingData? heldOut = validates ? Splits with { Test = Splits.Validation!.Data } : null;
        EvaluationReport? validation = heldOut is null ? null : await EvaluateAsync(heldOut.Test, cancellationToken);
        // Otherwise the folds give the test loss.
        if (!isLeftToScoring && (Worker.Folds is null || Splits.Test != Splits.Train))
        {
            test = heldOut?.Test == Splits.Test ? validation! : await EvaluateAsync(Splits.Test, cancellationToken);
            guard?.Check(test, Report!.Steps);
            // Scoring gives the loss of weighted rows.
            if (Splits.Target is not { IsWeighted: true }) Recording.Add(test, Trainer.Position.TotalSteps);
        }

        if (Splits.UnseenTest is { } unseen) unseenTest = await EvaluateAsync(unseen, cancellationToken);
        IReadOnlyDictionary<string, double>? bySource = await EvaluateSourcesAsync(cancellationToken);
        // Before the next collective, so that the other ranks are still there.
        IReadOnlyDictionary<string, double>? own = Evaluate(Splits), ownHeldOut = heldOut is null ? null : Evaluate(heldOut);
        BaselineComparison? comparison = own is null ? null : Options.Workload.CompareWithBaseline?.Invoke(Worker.Model, Splits.InMemory());
        var devices = DeviceUsage.Measure(Options, Job.Strategy, Worker.Device, flopsPerSample);
        if (Recording.OwnedDirectory is not null) CoreAdvice.NoteIdleCores(Options, Report!, devices);
        accountTable = account is null ? null : AccountTable.Gather(Job.Strategy, account);
        return summary => devices.AddTo(LanguageUsage.Add(
            (test is null ? summary : summary.WithMetrics(test, own) with { TestLoss = test.Loss, TestAccuracy = test.Accuracy }) with
            {
                TrainingPlan = FitPlans.CorrectSteps(Worker, Recording.Plan),
                ParameterCount = parameterCount,
                TrainableParameters = trainableCount,
                BatchShares = WorkerBalance.ListShares(Worker, Trainer),
                ResumedFromStep = Trainer.ResumedFromStep,
                CheckpointsWritten = Trainer.CheckpointsWritten,
                CheckpointPauseSeconds = Trainer.CheckpointPause.TotalSeconds,
                SkippedSteps = summary.SkippedSteps ?? (Trainer.MixedPrecision == MixedPrecision.Float16 ? Trainer.OverflowSteps : null),
                ValidationMetrics = validation is null ? null : MetricsOf(validation, ownHeldOut, Splits.ScoredText?.Validation),
                UnseenTestMetrics = unseenTest is null ? null : MetricsOf(unseenTest, own: null, Splits.ScoredText?.UnseenTest),
                BitsPerByte = test is null ? null : Splits.ScoredText?.Test.ToBitsPerByte(test.Loss),
                BitsPerByteBySource = bySource,
                Verdict = comparison is null ? null : Verdict.Decide(comparison),
            },
            Options.Workload));
    }

    protected override Task ThrowIfCanceledAsync(CancellationToken cancellationToken) => Trainer.ThrowIfCanceledAsync(cancellationToken);

    public override async Task<SavedModel> SaveAsync(string? folder, ReadingGroup? peers)
    {
        ModelDescription description = Data.Describe(Options.Model);
        if (quantization is not null) description = description with { ActivationRanges = quantization.Ranges };
        var saving = new NetworkSaving(Worker, Trainer, folder, peers);
        if (Data.IsScored) return saving.ScoreAndSave(description);
        bool isUnchanged = Splits.BaseComparison is not null && BestStep == 0;
        SavedModel saved = saving.Save(isUnchanged ? Splits.BaseComparison!.DescribeUnchanged(description) : description);
        TestLosses? before = start?.Losses ?? await MeasureStartAgainAsync(saving);
        if (isUnchanged && before is null && folder is not null) NoticeLog.Raise(FineTuneOutcome.WarnOfUnchanged(Options));
        if (peers is null || before is null) return saved;
        if (Splits.BaseComparison is { } comparison) saved = saved.With(Compare(comparison, before), Options);
        if (Data.Options.Initial is null) return saved;
        var score = new TaskScore(test!.Samples, MetricsOf(new(before.All, null, 0), null, Splits.ScoredText?.Test));
        return saved with { Initial = score, Overlap = Data.CheckOverlap(peers) };
    }

    public override void PrintDetails()
    {
        if (accountTable is not null) Messages.Inform(accountTable);
    }

    private ValueTask ReleaseAsync()
    {
        Trainer.Optimizer?.Dispose();
        pruning?.Dispose();
        loans?.Dispose();
        share.Dispose();
        heldOutLinks.Dispose();
        start?.Dispose();
        return base.DisposeAsync();
    }

    private Task<EvaluationReport> EvaluateAsync(Dataset<(Tensor Features, Tensor Labels)> split, CancellationToken cancellationToken) =>
        Trainer.EvaluateAsync(heldOutLinks.Connect(split), cancellationToken);

    /// <summary>Returns a language model's bits per byte on each source folder; null without any. Collective.</summary>
    private async Task<IReadOnlyDictionary<string, double>?> EvaluateSourcesAsync(CancellationToken cancellationToken)
    {
        OrderedDictionary<string, double> bySource = [];
        foreach (ScoredSource source in Splits.ScoredText?.Sources ?? [])
        {
            EvaluationReport report = await EvaluateAsync(source.Samples, cancellationToken);
            bySource[source.Name] = source.Size.ToBitsPerByte(report.Loss)!.Value;
        }

        return bySource.Count == 0 ? null : bySource;
    }

    private EvaluationReport? MeasureStart(Dataset<(Tensor Features, Tensor Labels)> split, CancellationToken cancellationToken) =>
        Trainer.Evaluator.Measure(heldOutLinks.Connect(split), cancellationToken);

    /// <summary>Loads the model that training started from, and returns its test losses; null if there is none to compare.</summary>
    private async Task<TestLosses?> MeasureStartAgainAsync(NetworkSaving saving)
    {
        if (Data.Options.Initial is not null || (Splits.BaseComparison is not null && start is null))
        {
            return await saving.EvaluateStartAsync();
        }

        if (start is { HasOtherTestData: true } && Recording.OwnedDirectory is not null)
        {
            NoticeLog.Raise(NoticeCode.ScoreCaveat,
                "the run began with other test data, so the base model's loss is unknown: measure it with skein evaluate");
        }

        return null;
    }

    private FineTuneOutcome Compare(BaseComparison comparison, TestLosses starting)
    {
        var outcome = new FineTuneOutcome(test!.Samples, starting, new(test.Loss, unseenTest?.Loss) { Blocks = blockLosses }, BestStep)
        {
            Text = Splits.ScoredText,
            Rows = Verdict.FindComparedText(Data),
            // Without a validation split, --evaluate-every measures the test split.
            Validations = Splits.Validation is null ? [] : Report!.Evaluations,
        };
        string[] before = start?.ReadAnswers() ?? [];
        if (before is [] || AnsweringModel is not { } model) return outcome;
        return outcome with { Answers = [.. comparison.ListPrompts().Zip(before, comparison.Answer(model))] };
    }

    private IReadOnlyDictionary<string, double>? Evaluate(TrainingData splits)
    {
        if (Recording.OwnedDirectory is null) return null;
        Worker.Model.eval();
        using var noGradients = no_grad();
        return Options.Workload.Evaluate?.Invoke(Worker.Model, splits.InMemory());
    }

    private OrderedDictionary<string, double> MetricsOf(EvaluationReport report, IReadOnlyDictionary<string, double>? own, TextSize? text)
    {
        var metrics = new OrderedDictionary<string, double> { ["loss"] = report.Loss };
        if (report.Accuracy is { } accuracy) metrics["accuracy"] = accuracy;
        TaskMetric[] ofTask = TaskMetric.Of(Data.Describe(Options.Model).Task);
        if (ofTask.Contains(new("perplexity", false))) metrics["perplexity"] = Math.Exp(report.Loss);
        if (text?.ToBitsPerByte(report.Loss) is { } bits) metrics[ScoredText.Metric] = bits;
        foreach ((string name, double value) in report.Metrics.Concat(own?.ToArray() ?? []))
        {
            metrics[name.StartsWith(TestPrefix, StringComparison.Ordinal) ? name[TestPrefix.Length..] : name] = value;
        }

        return metrics;
    }

    private void ReportSize()
    {
        if (trainableCount is not null)
        {
            Messages.Inform(
                $"LoRA: {Lora.Adapters(Worker.Model).Count} adapters; training {trainableCount:N0} of {parameterCount:N0} parameters");
        }

        string parameters = $"its {parameterCount:N0} parameters";
        if (ExportLimit.Check(sizeof(float) * parameterCount, parameters, "train a smaller one") is { } note) NoticeLog.Raise(note);
    }
}
