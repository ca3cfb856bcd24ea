using System.Diagnostics;
using Microsoft.Extensions.Logging;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Auto;
using Skein.Training.Strategies.DataParallelism;
using Skein.Training.Strategies.LocalUpdates;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Data parallelism that adapts to the network. It measures the links and the steps, and uses the least lossy method whose steps take at
/// most a tenth longer than their computation: exact <see cref="DataParallel"/>, then with <c>int8</c> or <c>qsgd:4</c> compression, then
/// <see cref="Training.LocalSgd"/> with 2 to 64 local steps. It chooses again when the link changes. Ranks on one host always stay exact.
/// </summary>
/// <remarks>
/// Local steps need a <see cref="Trainer"/> whose ranks share one shuffled dataset, or a <see cref="DistributedLoop"/> with one optimizer.
/// Their interval grows with the fit, up to an eighth of the steps that are done with SGD, and a 128th with other optimizers. It is halved
/// if averaging the models raises the loss. During local steps, <see cref="StepInfo.Loss"/> is this rank's alone, so a callback must not
/// derive the learning rate from it. The choices depend on timing, so two runs may differ. Checkpoints hold the current choice. Like
/// <see cref="Training.LocalSgd"/>, it does not support NCCL, float16 loss scaling, pruning or
/// <see cref="Trainer{TBatch}.VerifyReplicas"/>. Not thread-safe.
/// <para>
/// Streams, per-rank data and sorted image shards rule local steps out, as do a learning rate that follows the training loss and
/// <c>MaxGradientValue</c>. Weights in bfloat16 are not compressed.
/// </para>
/// <para>
/// Local SGD is considered only up to 2.12 billion trainable parameters, and with at most 64 steps and 10 seconds of computation between
/// two synchronizations.
/// </para>
/// </remarks>
public sealed class AutoStrategy : GroupStrategy, IChoosesMethod, IDeclaresTraits
{
    /// <summary>The name under which the chosen method is recorded, so that a run can be replayed.</summary>
    internal const string ChoiceName = "strategy";

    private const string StateKind = "auto.method", LossyStepsKind = "auto.lossy-steps";

    private nn.Module model = null!;
    // The DataParallel or LocalSgd that runs the steps with the current method. It is replaced when the method changes.
    private GroupStrategy? inner;
    // Selects the method from the measured steps and links; null on one host.
    private SyncChooser? chooser;
    private TimeSpan copyTimeOfEarlierMethods;
    private long steps;
    private long lastStepEnd;
    private TimeSpan communicationAtLastStepEnd;
    private int passAllReduces;
    private bool isMethodRecorded;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    public AutoStrategy(ProcessGroup group)
        : base(group) => AveragesParameters = true;

    /// <summary>The current compression of gradients, or of the parameter changes after local steps.</summary>
    public CompressionSpec Compression => Method.Compression;

    /// <summary>The current number of steps between synchronizations, from 1 to 64. With 1, every step's gradients are averaged.</summary>
    public int LocalSteps => Method.LocalSteps;

    /// <summary>Why a faster method is not used, because it would cost quality; null if no faster one is ruled out.</summary>
    public string? Restraint => chooser?.Restraint;

    /// <summary>Receives each new choice on rank 0, at the level Information. Default null.</summary>
    public ILogger? Logger { get; init; }

    /// <summary>The seed of the compression's random rounding; the same on every rank. Default 0.</summary>
    public long Seed { get; init; }

    internal SyncMethod Method { get; private set; } = SyncMethod.Exact;

    /// <summary>The strategy of the current method, if that is local SGD; otherwise null.</summary>
    internal LocalSgd? LocalSgd => inner as LocalSgd;

    /// <summary>The strategy of the current method, if that is data parallelism; otherwise null.</summary>
    internal DataParallel? DataParallel => inner as DataParallel;

    /// <summary>The number of steps with compression or local SGD, including those before a resume.</summary>
    internal long LossySteps { get; private set; }

    /// <summary>Whether local steps use <see cref="LocalAdamRate"/>. A rate that the user has chosen stays as it is.</summary>
    internal bool RaisesAdamRate { get; set; }

    /// <inheritdoc cref="CompressionOptions.CorrectsQsgd"/>
    internal bool CorrectsQsgd { get; init; }

    /// <inheritdoc cref="SyncChooser.Trial"/>
    internal TrialTimes? Trial { get; init; }

    /// <summary>Replaces the measurement of the network, for tests. It is used even for ranks on one host.</summary>
    internal Func<LinkSpeed>? MeasureLink { get; init; }

    /// <inheritdoc/>
    protected internal override TimeSpan GradientCopyTime => copyTimeOfEarlierMethods + (inner?.GradientCopyTime ?? TimeSpan.Zero);

    /// <inheritdoc/>
    protected override bool ReplicasAreEqual => inner is not LocalSgd { HasUnsynchronizedSteps: true };

    bool IChoosesMethod.IsLocal => Method.IsLocal;

    StrategyTraits IDeclaresTraits.Traits =>
        AddGroupState(DeclaredTraits.Auto) with { UnsynchronizedSteps = inner?.Traits.UnsynchronizedSteps ?? 0 };

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
    [
        .. inner?.State(model) ?? base.State(model),
        StateTensor.OfNumbers(StateKind, Method.ToNumbers()),
        StateTensor.OfNumber(LossyStepsKind, "", LossySteps, Placement.Whole(), restored => LossySteps = restored),
    ];

    /// <summary>Returns the cost model for a model's sizes. The caller fills in the network's speed and the compute time.</summary>
    internal static SyncCosts DescribeModel(nn.Module model, int ranks)
    {
        Parameter[] trained = ModelParameters.Trainable(model);
        var embeddings = new EmbeddingRows(model);
        Parameter[] bucketed = Array.FindAll(trained, parameter => !embeddings.Contains(parameter));
        return new(ranks, bucketed.Sum(CountBytes), new LinkSpeed(0, double.PositiveInfinity), ComputeSeconds: 0)
        {
            EmbeddingBytes = trained.Where(embeddings.Contains).Sum(CountBytes),
            LastGradientBytes = bucketed.Take(1).Sum(CountBytes),
            DefaultBuckets = BucketPlan.CountRefined(model, ranks),
            CanCompress = trained.All(static parameter =>
                parameter.dtype == ScalarType.Float32 && parameter.numel() <= SyncCosts.MaxCompressedValues),
            Parameters = trained.Sum(static parameter => parameter.numel()),
        };

        static long CountBytes(Parameter parameter) => parameter.numel() * parameter.ElementSize;
    }

    /// <summary>Counts an all-reduce in the passes of the current step, which local steps would not need.</summary>
    internal void CountPassAllReduce() => passAllReduces++;

    void IChoosesMethod.PrepareToRestore(TrainingState saved)
    {
        long[] numbers = saved.Numbers(StateKind);
        SyncMethod method = numbers.Length == 0 ? SyncMethod.Exact : SyncMethod.FromNumbers(numbers);
        if (method != Method) UseMethod(method);
    }

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        this.model = model;
        if (inner is null) UseMethod(Method);
        else AttachNested(inner, model, isChanged);
        if (!isChanged || WorldSize == 1) return;
        // Ranks on one host need no chooser, because they always stay exact.
        if (MeasureLink is null && !LinkSpeed.HasNetwork(Group)) return;
        chooser = new SyncChooser(Group, DescribeModel(model, WorldSize), MeasureLink ?? (() => LinkSpeed.Measure(Group)))
        {
            Trial = Trial,
        };
    }

    /// <inheritdoc/>
    protected internal override StepInfo WithMeasurements(StepInfo step) => inner?.WithMeasurements(step) ?? step;

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        long completedSteps = step.Position?.TotalSteps ?? steps;
        if (!step.IsFinished) AdaptMethod(step, completedSteps);
        long start = Stopwatch.GetTimestamp();
        TimeSpan before = inner!.CommunicationTime;
        using IDisposable? raisedRate = RaisesAdamRate && Method.IsLocal ? LocalAdamRate.Raise(step.Optimizer, WorldSize) : null;
        StepOutcome outcome = StepNested(inner, step);
        steps++;
        if (!Method.IsExact) LossySteps++;

        TimeSpan waited = inner.CommunicationTime - before;
        CommunicationTime += waited;
        ReportStepToChooser(step, outcome, start, waited);
        // The program's next backward pass will need its method before this strategy is called again.
        if (step.IsFinished) AdaptMethod(step, completedSteps + 1);
        return outcome;
    }

    /// <inheritdoc/>
    protected override IDisposable BeginNoSync() => inner?.NoSync() ?? base.BeginNoSync();

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => inner?.ClearStopRequest();

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        if (inner is null) return;
        TimeSpan before = inner.CommunicationTime;
        inner.Finish();
        CommunicationTime += inner.CommunicationTime - before;
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing && inner is not null) DisposeNested(inner);
        base.Dispose(disposing);
    }

    /// <summary>Chooses the method for a step, switches to it if it is new, and records the choice.</summary>
    private void AdaptMethod(TrainingStep step, long completedSteps)
    {
        using (TimeCommunication())
        {
            var fit = new FitTraits(FindObstacleToLocalSteps(step), HasPlainSgd: step.Optimizer is SGD);
            SyncMethod next = ChooseMethod(completedSteps, fit);
            if (next != Method) SwitchMethod(next, step);
        }

        if (isMethodRecorded) return;
        isMethodRecorded = true;
        Choices.Record(completedSteps, ChoiceName, $"{Method}");
        if (!IsMain) return;
        Logger?.LogInformation(
            "After step {Step}, the strategy synchronizes every {LocalSteps} steps, with compression {Compression}",
            completedSteps, LocalSteps, Compression);
    }

    private void ReportStepToChooser(TrainingStep step, StepOutcome outcome, long start, TimeSpan waited)
    {
        // A custom training loop runs its passes before it calls the strategy, so its step began when the previous one ended.
        TimeSpan elapsed = Stopwatch.GetElapsedTime(step.Batch is null && lastStepEnd > 0 ? lastStepEnd : start);
        // A DistributedLoop also reports the waits in its passes and negotiations.
        if (step.IsOfDistributedLoop) waited = CommunicationTime - communicationAtLastStepEnd;
        lastStepEnd = Stopwatch.GetTimestamp();
        communicationAtLastStepEnd = CommunicationTime;
        double loss = step.IsSum && outcome.Weight > 0 ? outcome.Loss / outcome.Weight : outcome.Loss;
        if (inner is DataParallel parallel)
        {
            chooser?.UsedRowBytes = parallel.UsedRowBytes;
            chooser?.ResultBytes = parallel.ResultBytes;
            chooser?.PassAllReduces = passAllReduces;
        }

        passAllReduces = 0;
        chooser?.AddStep((elapsed - waited).TotalSeconds, waited.TotalSeconds, loss, endsRound: Method.IsLocal && ReplicasAreEqual);
    }

    private void SwitchMethod(SyncMethod next, TrainingStep step)
    {
        bool wasLocal = Method.IsLocal;
        inner!.Finish();
        if (wasLocal && !next.IsLocal) AverageLocalState(step.Optimizer);
        UseMethod(next);
        if (wasLocal == next.IsLocal) return;
        GlobalBatch.Clear();
        // The batch has weighted this step's loss for the previous method, so it must start the step again.
        step.Batch?.BeginStep(this);
    }

    // After local steps, the ranks' optimizer states and moving averages must become equal again, because checkpoints hold only one.
    private void AverageLocalState(optim.Optimizer optimizer)
    {
        OptimizerAverage.AllReduceState(Group, optimizer, Layout.Holders(model));
        foreach (StateTensor part in AddedState.SelectMany(static list => list()))
        {
            using Tensor value = part.Value;
            if (part.Placement.Rule == StateRule.Averaged) Group.AllReduce(value, ReduceOperation.Average);
        }
    }

    private string? FindObstacleToLocalSteps(TrainingStep step)
    {
        if (step.Batch is null && !step.IsOfDistributedLoop) return "local steps need a Trainer or a DistributedLoop";
        if (step.MaxValue is not null) return "local steps cannot clip the global batch's gradient by value, only by its norm";
        return step.Optimizer is OptimizerHelper ? ObstacleToLocalSteps : "local steps need an optimizer whose state can be averaged";
    }

    private SyncMethod ChooseMethod(long completedSteps, FitTraits fit)
    {
        if (Choices.IsReplaying) return Choices.Find(completedSteps, ChoiceName) is { } text ? SyncMethod.Parse(text) : SyncMethod.Exact;
        // The method changes only while the replicas are equal. A new strategy would also forget a scheduled stop, and so delay it.
        if (!ReplicasAreEqual || inner is LocalSgd { IsStopScheduled: true }) return Method;
        if (Choices.Proposal is { Name: ChoiceName, Value: { } proposed }) return AcceptIfAllowed(SyncMethod.Parse(proposed), fit);
        // There is no chooser on one host, where a job may have resumed with a lossy method that gains nothing there.
        return chooser?.Review(Method, completedSteps, fit) ?? SyncMethod.Exact;
    }

    private SyncMethod AcceptIfAllowed(SyncMethod proposed, FitTraits fit)
    {
        SyncCosts costs = DescribeModel(model, WorldSize);
        bool isAllowed = proposed.IsLocal ? fit.Obstacle is null && costs.CanStepLocally : costs.CanCompress;
        return isAllowed ? proposed : SyncMethod.Exact;
    }

    /// <summary>Replaces the nested strategy. The old one's compression residuals are dropped.</summary>
    private void UseMethod(SyncMethod method)
    {
        if (inner is not null)
        {
            copyTimeOfEarlierMethods += inner.GradientCopyTime;
            DisposeNested(inner);
        }

        // If a rank is lost during the switch, the survivors' checkpoint must not name a method whose state it lacks.
        Method = SyncMethod.Exact;
        inner = CreateStrategy(method);
        AttachNested(inner, model, isChanged: true);
        Method = method;
        isMethodRecorded = false;
    }

    private GroupStrategy CreateStrategy(SyncMethod method)
    {
        CompressionOptions? compression =
            method.IsCompressed ? new() { Rules = new(method.Compression), Seed = Seed, CorrectsQsgd = CorrectsQsgd } : null;
        if (method.IsLocal) return new LocalSgd(Group, new() { LocalSteps = method.LocalSteps, Compression = compression });
        var options = new DataParallelOptions { Compression = compression, SendsUsedRows = true };
        if (method.BucketBytes == 0) return new DataParallel(Group, options);
        // Without a small first bucket, the buckets do not depend on the machine, so a replay has the same ones.
        int bytes = method.BucketBytes;
        return new DataParallel(Group, options with { BucketBytes = bytes, FirstBucketBytes = bytes, RefinesBuckets = false });
    }
}
