using System.Runtime.CompilerServices;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Primitives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Launched;
using Skein.Training.Loop;
using Skein.Training.Loop.Balancing;
using Skein.Training.Loop.Sources;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Trains any module on batches of any type. The same program runs in one process, or on the ranks of <c>skein launch</c>.
/// Each call runs on a dedicated thread, because TorchSharp's dispose scopes are per thread; make one call at a time.
/// </summary>
/// <typeparam name="TBatch">The batch type, which is passed to the loss function.</typeparam>
/// <remarks>
/// The loss function runs the model, so this class does not support strategies that must run it themselves: <see cref="PipelineParallel"/>,
/// and <see cref="TensorParallel"/> with a sharded head. Use <see cref="Trainer"/> for those, and for any model that maps one tensor to
/// another.
/// <para>
/// An existing optimizer works with a sharding strategy, which rebinds its parameter groups to this rank's shards. Micro-batch gradients
/// accumulate in FP32, even for half-precision models.
/// </para>
/// <para>
/// Between fits, you may assign new values to parameters: rank 0's values are used, also for FP32 master weights. You may replace a
/// parameter only if the ranks hold the whole model and the optimizer came from a factory. Distinct parameters that share memory are
/// refused. Plain SGD applies sparse gradients without making them dense.
/// </para>
/// <para>
/// Step losses are global, except with <c>LocalSgd</c>, <c>Gossip</c>, <c>GossipPush</c> and parameter servers other than <c>bsp</c>, where
/// each rank reports its own. <c>epochs</c> counts per call, so a fit that starts mid-epoch also ends mid-epoch. Schedulers advance to
/// match <c>Position</c>, also after <c>Restore</c>.
/// </para>
/// </remarks>
public class Trainer<TBatch>
{
    private readonly TrainerCalls calls;
    private readonly DefaultBatchSize defaultBatchSize;
    private readonly int? givenBatchSize;

    /// <summary>Creates a trainer for <paramref name="model"/>. The caller keeps ownership of all arguments.</summary>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters. A tied parameter is updated once per step.</param>
    /// <param name="loss">Runs the model on a batch, and returns the mean loss over its samples.</param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, Tensor> loss)
        : this(model, Checked(optimizer), null, new OneTermObjective<TBatch>(Checked(loss), null)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, optim.Optimizer, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="loss">
    /// Runs the model on a batch and returns a loss sum and its weight; the mean over the whole step is minimized.
    /// </param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, LossSum> loss)
        : this(model, Checked(optimizer), null, new OneTermObjective<TBatch>(null, Checked(loss))) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, optim.Optimizer, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="loss">Runs the model on a batch and returns several terms; the sum of their means over the step is minimized.</param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, LossTerms> loss)
        : this(model, Checked(optimizer), null, new TermsObjective<TBatch>(model, Checked(loss))) { }

    /// <summary>
    /// Creates a trainer with an optimizer factory, which receives the parameters that this rank updates. Use it with sharding strategies,
    /// and with half-precision models, whose optimizer updates FP32 master weights.
    /// </summary>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">
    /// Creates the optimizer from the given parameters; called once, in the first fit. Parameters unfrozen before a later fit join its
    /// first parameter group.
    /// </param>
    /// <param name="loss">Runs the model on a batch, and returns the mean loss over its samples.</param>
    public Trainer(nn.Module model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<TBatch, Tensor> loss)
        : this(model, null, Checked(createOptimizer), new OneTermObjective<TBatch>(Checked(loss), null)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">Makes the optimizer over the given parameters; called once, in the first fit.</param>
    /// <param name="loss">
    /// Runs the model on a batch and returns a loss sum and its weight; the mean over the whole step is minimized.
    /// </param>
    public Trainer(nn.Module model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<TBatch, LossSum> loss)
        : this(model, null, Checked(createOptimizer), new OneTermObjective<TBatch>(null, Checked(loss))) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">Makes the optimizer over the given parameters; called once, in the first fit.</param>
    /// <param name="loss">Runs the model on a batch and returns several terms; the sum of their means over the step is minimized.</param>
    public Trainer(nn.Module model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<TBatch, LossTerms> loss)
        : this(model, null, Checked(createOptimizer), new TermsObjective<TBatch>(model, Checked(loss))) { }

    private protected Trainer(
        nn.Module model, optim.Optimizer? optimizer, Func<OptimizedParameters, optim.Optimizer>? createOptimizer,
        Objective<TBatch> objective)
    {
        ArgumentNullException.ThrowIfNull(model);
        Core = new TrainerState(model, new OptimizerBinding(optimizer, createOptimizer))
        {
            ListAverages = () => Callbacks.OfType<ExponentialMovingAverage>(),
        };
        (Objective, calls) = (objective, new TrainerCalls(Core));
        defaultBatchSize = new DefaultBatchSize(Core);
        Launcher = LaunchedJob.OfProcess;
    }

    /// <summary>The optimizer, which the caller must dispose. With an optimizer factory, it is null until the first fit.</summary>
    public optim.Optimizer? Optimizer => Core.Optimizer.Current;

    /// <summary>
    /// How the ranks divide the work. By default, the trainer follows the launcher: all of its ranks train one model, with the launcher's
    /// <c>--strategy</c> or else <see cref="DataParallel"/>, and continue after a lost rank under <c>--elastic</c>. Without a launcher, one
    /// process trains. Set <see cref="SingleProcess"/> for a model that a launched rank trains alone.
    /// </summary>
    /// <remarks>
    /// Reading the default before the first call waits for the other ranks. An elastic job replaces it whenever its ranks change.
    /// </remarks>
    public Strategy Strategy
    {
        get
        {
            if (calls.Launched is { MustJoin: true }) calls.Run("join", static _ => true, CancellationToken.None).Block();
            return Core.Strategy;
        }

        init
        {
            Core.Strategy = value;
            Core.HasOwnStrategy = true;
        }
    }

    /// <summary>Whether this is the one rank that should print and write files. In an elastic job, it may change in any call.</summary>
    public bool IsMain => calls.Launched is { MustJoin: true } launched ? launched.StartsAsMain : Core.Strategy.IsMain;

    /// <summary>
    /// The global batch size: samples per optimizer step across all ranks, 1 or more. Default 64, but a fit on <c>Dataset.Of(loader)</c>
    /// takes the loader's batch size, which evaluations and predictions then use too.
    /// </summary>
    public int BatchSize { get => givenBatchSize ?? defaultBatchSize.Value; init => givenBatchSize = value; }

    /// <summary>
    /// The number of micro-batches that each rank accumulates per step, 1 or more. It saves memory without changing the result.
    /// Evaluation and prediction use micro-batches of the same size.
    /// </summary>
    public int GradientAccumulation { get; init; } = 1;

    /// <summary>
    /// Whether each rank's share of the global batch follows its measured speed, so that fast machines do not wait for slow ones. The
    /// global batches and their mean loss stay the same, apart from batch norm and dropout, but the last bits depend on timing, and a fast
    /// rank needs memory for more samples. Default false. Must be the same on every rank.
    /// </summary>
    /// <remarks>
    /// It works with <see cref="DataParallel"/>, <see cref="AutoStrategy"/>, <see cref="ShardedDataParallel"/> and <see cref="LocalSgd"/>,
    /// whose average it weights by the shares. With another strategy, a stream, a per-rank dataset or a <see cref="Partition"/>, a fit
    /// throws <see cref="NotSupportedException"/>. <see cref="StepInfo.OwnSamples"/> shows this rank's share.
    /// </remarks>
    public bool Balance
    {
        get => Core.Balancer.Mode != BalanceMode.Off;
        init => Core.Balancer.Mode = value ? BalanceMode.Requested : BalanceMode.Off;
    }

    /// <summary>
    /// The number of steps to prefetch on background threads, 0 or more. In-memory data is not prefetched. Default 2. Unless it is set, a
    /// fit does not prefetch a dataset that draws from LibTorch's global generator, so that the fit is reproducible. Nor is a TorchSharp
    /// loader prefetched then, whose collate function may reuse its buffers.
    /// </summary>
    public int StepsAhead { get => GivenStepsAhead ?? ReadAhead.DefaultDepth; init => GivenStepsAhead = value; }

    /// <summary>The norm to clip the whole model's gradient to, like <c>clip_grad_norm_</c>. Null disables clipping.</summary>
    public double? MaxGradientNorm { get; init; }

    /// <summary>The absolute value to clip each gradient element to, before norm clipping. Null disables clipping.</summary>
    public double? MaxGradientValue { get; init; }

    /// <summary>
    /// Trains in mixed precision. Must be the same on every rank. Null (the default) takes the launcher's <c>--precision</c>, or else
    /// computes in the parameters' type.
    /// </summary>
    public MixedPrecision? MixedPrecision { get => Core.Precision; init => Core.Precision = value; }

    /// <summary>The number of steps that float16 loss scaling has skipped because gradients overflowed; the same on all ranks.</summary>
    public long OverflowSteps => Core.Scaler?.SkippedSteps ?? 0;

    /// <summary>The maximum number of optimizer steps per fit, 1 or more. Null means no limit.</summary>
    public long? MaxSteps { get; init; }

    /// <summary>
    /// The position from which the next fit continues: it determines the next samples, learning rate and epoch. Setting it does not restore
    /// the model or optimizer; <see cref="Restore"/> restores everything. Do not set it during a call. Must be the same on every rank.
    /// </summary>
    public TrainingPosition Position { get => Core.Position; set => Core.Position = value; }

    /// <summary>Seeds the order of the samples and <see cref="RandomPerRank"/>; the same on every rank.</summary>
    public long Seed { get => Core.Seed; init => Core.Seed = value; }

    /// <summary>
    /// Whether to seed LibTorch anew for every step, evaluation and prediction, so that each rank draws its own dropout masks and noise.
    /// The numbers then depend on <see cref="Seed"/> and the rank, and not on <c>manual_seed</c>. Each call restores the program's
    /// generator when it ends. Default false: ranks that were seeded alike draw the same numbers.
    /// </summary>
    public bool RandomPerRank { get => Core.RandomPerRank; init => Core.RandomPerRank = value; }

    /// <summary>The value with which predictions of varying length are padded at their ends to the longest. Default 0.</summary>
    public double PredictionPadding { get; init; }

    /// <summary>Whether to reshuffle the samples every epoch. Default true. Must be the same on every rank.</summary>
    public bool Shuffle { get; init; } = true;

    /// <summary>
    /// Whether to drop an incomplete last batch. Default false: the batch is weighted by its size. Must be the same on every rank.
    /// </summary>
    public bool DropLast { get; init; }

    /// <summary>
    /// Partitions the data so that each rank trains on a fixed subset. If null, each rank takes a slice of every global batch.
    /// </summary>
    public DataPartition? Partition { get; init; }

    /// <summary>
    /// Maps the zero-based step, counted across all fits, to the learning rate of every parameter group. Null leaves the optimizer's rate
    /// unchanged.
    /// </summary>
    public Func<long, double>? LearningRate { get => Core.Schedules.Rate; init => Core.Schedules.Rate = value; }

    /// <summary>Creates a TorchSharp learning-rate scheduler that advances after every step. Null for none.</summary>
    public Func<optim.Optimizer, optim.lr_scheduler.LRScheduler>? Scheduler
    {
        get => Core.Schedules.PerStep;
        init => Core.Schedules.PerStep = value;
    }

    /// <summary>
    /// Creates a TorchSharp learning-rate scheduler that advances after every epoch. A <c>ReduceLROnPlateau</c> monitors each
    /// <see cref="Validation"/> result or, without validation, each epoch's mean loss (this rank's, if ranks train independently). Null for
    /// none.
    /// </summary>
    public Func<optim.Optimizer, optim.lr_scheduler.LRScheduler>? EpochScheduler
    {
        get => Core.Schedules.PerEpoch;
        init => Core.Schedules.PerEpoch = value;
    }

    /// <summary>Slows each step's computation by this factor, 1 or more, to emulate a straggler. Default 1.</summary>
    public double Slowdown { get; init; } = 1;

    /// <summary>
    /// The interval, in steps (1 or more), at which ranks compare hashes of their replicated parameters and optimizer state. A mismatch
    /// ends the fit with a <see cref="ReplicaMismatchException"/>. Must be the same on every rank. Null disables the check.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is less than 1.</exception>
    public long? VerifyReplicas
    {
        get => Core.Replicas.EverySteps;
        init
        {
            if (value is { } steps) ArgumentOutOfRangeException.ThrowIfLessThan(steps, 1, nameof(VerifyReplicas));
            Core.Replicas.EverySteps = value;
        }
    }

    /// <summary>
    /// Whether to trace a NaN or infinite loss or gradient to its source. The fit then ends with a <see cref="NonFiniteValueException"/>
    /// that names the layer, rank, step and samples. Checking every module's output is slow, so enable it only for debugging.
    /// </summary>
    public bool DetectAnomaly { get; init; }

    /// <summary>
    /// The steps whose batches are left out, for example to pass a loss spike after a rollback. The ranges are inclusive, and count the
    /// steps of all fits from 1. A skipped step advances the position and the schedules, but runs neither the model nor the callbacks for a
    /// step's start and end. Must be the same on every rank. Empty by default.
    /// </summary>
    /// <exception cref="ArgumentException">A range starts before step 1, or ends before its start.</exception>
    public IReadOnlyList<(long First, long Last)> SkipSteps
    {
        get => Core.SkippedSteps.Ranges;
        init
        {
            ArgumentNullException.ThrowIfNull(value);
            foreach ((long first, long last) in value)
            {
                ArgumentOutOfRangeException.ThrowIfLessThan(first, 1, nameof(SkipSteps));
                ArgumentOutOfRangeException.ThrowIfLessThan(last, first, nameof(SkipSteps));
            }

            Core.SkippedSteps = new(value);
        }
    }

    /// <summary>The predicted step time, greater than 0, used to compute <see cref="StepInfo.TimesPlanned"/>. Default null.</summary>
    public TimeSpan? PlannedStep { get; init; }

    /// <summary>Called on the training thread after every optimizer step, once <see cref="Position"/> has advanced.</summary>
    public Action<StepInfo>? StepCompleted { get; init; }

    /// <summary>The validation to run during each fit, with its early-stopping settings. Null disables validation.</summary>
    public Validation<TBatch>? Validation { get; init; }

    /// <summary>
    /// Called on the training thread after every validation, while the model still has the evaluated parameters. To save the best model
    /// here, make the call on every rank.
    /// </summary>
    public Action<EvaluationInfo>? EvaluationCompleted { get; init; }

    /// <summary>Called on the training thread after every epoch, following that epoch's validation.</summary>
    public Action<EpochInfo>? EpochCompleted { get; init; }

    /// <summary>An optional logger for epochs, evaluations and the end of each fit. Only the main rank logs.</summary>
    public ILogger? Logger { get; init; }

    /// <summary>Callbacks that extend the loop. They are called in order, before <see cref="StepCompleted"/> and its siblings.</summary>
    public IList<ITrainerCallback> Callbacks { get; init; } = [];

    /// <summary>Additional state to include in checkpoints and elastic recovery, such as an EMA model or counters.</summary>
    public ExtraState ExtraState => Core.Extra;

    /// <summary>
    /// When and where to save checkpoints, and whether to resume. If null (the default), the first fit takes the checkpoint options of
    /// <c>skein launch</c>, if there are any.
    /// </summary>
    public CheckpointOptions? Checkpoints { get => Core.Checkpoints.Options; init => Core.Checkpoints.Options = value; }

    /// <summary>The step that the first fit resumed from; null if it did not resume.</summary>
    public long? ResumedFromStep => Core.Checkpoints.Total.ResumedFrom;

    /// <summary>The number of checkpoints completed; known on the first rank.</summary>
    public int CheckpointsWritten => Core.Checkpoints.Total.Written;

    /// <summary>The time that this rank was blocked by checkpoints.</summary>
    public TimeSpan CheckpointPause => Core.Checkpoints.Total.Pause;

    internal TrainerState Core { get; }

    /// <summary>The launcher's job; null without one.</summary>
    internal LaunchedJob? Launcher { init => calls.Launched = value is null ? null : new LaunchedTrainer(value, Core); }

    internal int? GivenStepsAhead { get; private init; }

    /// <summary>
    /// Moves the rows of divided training data between the ranks to match new shares, and returns the data to train on, or null if they
    /// cannot move. Collective. Without it, divided data is not balanced.
    /// </summary>
    internal Func<BatchPartition, Dataset<TBatch>?>? MoveRows { get; init; }

    /// <summary>Mixes divided training data for lossy steps; null if it is undivided, or cannot be mixed.</summary>
    internal SampleMixing<TBatch>? Mixing { get; init; }

    internal Objective<TBatch> Objective { get; }

    internal Evaluator<TBatch> Evaluator => new(Core, Objective, InferenceBatches, GivenStepsAhead);

    private InferenceBatches InferenceBatches => new(BatchSize, Math.Max(1, GradientAccumulation));

    /// <summary>
    /// Trains for <paramref name="epochs"/> epochs over <paramref name="trainingData"/>, or until <see cref="MaxSteps"/>. Every rank must
    /// call it with the same data. A later fit resumes at <see cref="Position"/>, continuing the sample order (mid-epoch if necessary) and
    /// the <see cref="LearningRate"/> schedule. Submodules in evaluation mode stay in it, unless the whole model is in evaluation mode; all
    /// modes are restored afterwards. On return, parameters and buffers are identical on all ranks.
    /// </summary>
    /// <exception cref="TrainingCanceledException">
    /// Some rank's token was cancelled: all ranks end after the same step, with equal parameters.
    /// </exception>
    /// <exception cref="InvalidOperationException">
    /// No parameter of the model requires a gradient, the optimizer has one that is not the model's, or the fit has left a parameter or
    /// buffer NaN or infinite.
    /// </exception>
    public Task<TrainingReport> FitAsync(Dataset<TBatch> trainingData, int epochs = 1, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(trainingData);
        return Fit(() => new IndexedSource<TBatch>(this, trainingData), epochs, canResize: true, cancellationToken);
    }

    /// <summary>
    /// Trains for <paramref name="epochs"/> passes over the ranks' streams, or until <see cref="MaxSteps"/>. A step takes
    /// <see cref="GradientAccumulation"/> batches from each rank, weighted by their sample counts; <see cref="BatchSize"/> is ignored.
    /// Otherwise it works like <see cref="FitAsync(Dataset{TBatch}, int, CancellationToken)"/>.
    /// </summary>
    /// <exception cref="NotSupportedException">The strategy does not synchronize the ranks in every step.</exception>
    /// <exception cref="InvalidDataException">
    /// The fit resumes mid-epoch with another world size, and the streams are not <see cref="IterableDataset{TBatch}.IsRoundRobin"/>.
    /// </exception>
    public Task<TrainingReport> FitAsync(
        IterableDataset<TBatch> trainingData, int epochs = 1, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(trainingData);
        return Fit(() => new StreamSource<TBatch>(this, trainingData), epochs, trainingData.IsRoundRobin, cancellationToken);
    }

    /// <summary>
    /// Evaluates the model on <paramref name="data"/>, sharded across the ranks. Every rank must call it, and gets the same report.
    /// </summary>
    public Task<EvaluationReport> EvaluateAsync(Dataset<TBatch> data, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(data);
        return calls.Run("evaluate", token => Evaluator.Evaluate(data, token), cancellationToken);
    }

    /// <summary>
    /// Runs the model on <paramref name="data"/>, in evaluation mode and without gradients. Each global batch of
    /// <see cref="BatchSize"/> samples is split across the ranks. The model may be frozen or untrained.
    /// </summary>
    /// <param name="data">The same dataset on every rank. All ranks must call this method.</param>
    /// <param name="predict">Runs the model on a batch, and returns a row for each of its samples.</param>
    /// <param name="cancellationToken">Cancels the prediction on all ranks.</param>
    /// <returns>
    /// A CPU tensor with one row per sample, in dataset order, on every rank; see <see cref="PredictionPadding"/>. The caller disposes it.
    /// </returns>
    /// <exception cref="NotSupportedException">The strategy runs the model itself: use <see cref="Trainer"/>'s overload.</exception>
    /// <exception cref="InvalidOperationException">The rows differ in dtype or number of dimensions.</exception>
    public Task<Tensor> PredictAsync<TInput>(
        Dataset<TInput> data, Func<TInput, Tensor> predict, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(predict);
        return Predict(data, Begin, predict, cancellationToken);

        void Begin()
        {
            if (!Strategy.Layout.RunsModel) return;
            throw new NotSupportedException(
                $"{Strategy.GetType().Name} runs the forward pass itself, so it cannot take a predict function: use the overload of " +
                $"{nameof(Trainer)} that takes only the data");
        }
    }

    /// <summary>
    /// Records this rank's value of a custom metric, which is reported in <see cref="StepInfo.Metrics"/> of the current step or, between
    /// steps, of the next one. Call it from the loss function or a callback. A later value for the same name and step replaces it.
    /// </summary>
    /// <param name="name">The metric's name, at most 128 characters. A step has at most 256 metrics.</param>
    /// <param name="value">The value.</param>
    public void Log(string name, double value) => Core.Metrics.Set(name, value);

    /// <summary>
    /// Requests a checkpoint after the next step; callable from any thread of any rank. On preemption, call it and then cancel: the fit,
    /// or an evaluation or prediction after it, saves and throws <see cref="TrainingCanceledException"/>.
    /// </summary>
    public void RequestCheckpoint() => Core.Control.RequestCheckpoint();

    /// <summary>
    /// Ends the job if any rank's token is cancelled, after writing the checkpoint that <see cref="RequestCheckpoint"/> asked for. Fits,
    /// evaluations and predictions do this themselves; call it on every rank after other long work that follows a fit.
    /// </summary>
    /// <exception cref="TrainingCanceledException">A token is cancelled, and the last fit is saved.</exception>
    /// <exception cref="OperationCanceledException">A token is cancelled, and nothing was saved.</exception>
    public Task ThrowIfCanceledAsync(CancellationToken cancellationToken) => calls.Run(
        "cancel",
        token => Core.AllReduceMax(token.IsCancellationRequested ? 1 : 0) == 0
            ? true
            : throw Preemption.SaveTogether(Core, "the job", token),
        cancellationToken);

    /// <summary>
    /// Returns this rank's part of the training state: model, optimizer, strategy, <see cref="ExtraState"/> and <see cref="Position"/>. The
    /// tensors are views that the caller disposes; use <see cref="StateTensor.Copy"/> to keep them beyond the next step. Call it between
    /// fits or in <see cref="StepCompleted"/>, after the same step on all ranks.
    /// </summary>
    /// <exception cref="InvalidOperationException">No fit has started.</exception>
    /// <exception cref="NotSupportedException">The optimizer does not expose its state.</exception>
    public IReadOnlyList<StateTensor> State() => Core.State();

    /// <summary>
    /// Makes the next call start from <paramref name="state"/>, which may come from another world size or strategy. Every rank calls it
    /// with the same state. Settings such as learning rates are not restored, and missing optimizer state is initialized.
    /// </summary>
    public void Restore(TrainingState state) => Core.Restore(Checked(state));

    /// <inheritdoc cref="DefaultBatchSize.Choose"/>
    internal void ChooseBatchSize(Dataset<TBatch> data)
    {
        if (givenBatchSize is null) defaultBatchSize.Choose(data);
    }

    /// <summary>Prepares a trainer whose ranks an <c>ElasticTrainer</c> manages. Without a strategy, it gets the launcher's.</summary>
    internal void UseGroup(ProcessGroup group)
    {
        LaunchedTrainer? launched = calls.Launched;
        calls.Launched = null;
        if (launched is not null) launched.UseGroup(group, isFirst: false);
        else if (!Core.HasOwnStrategy && group.WorldSize > 1) Core.Strategy = new DataParallel(group);
        launched?.PrepareFit(isSupervised: true);
    }

    /// <summary>Trains like <c>FitAsync</c>, but pauses and returns null when new ranks are waiting to join an elastic job.</summary>
    internal Task<TrainingReport?> FitUntilResizeAsync(Dataset<TBatch> data, int epochs, CancellationToken cancellationToken) => calls.Fit(
        token => new FitRunner<TBatch>(this, new IndexedSource<TBatch>(this, data), epochs).Run(mayResize: true, token), cancellationToken);

    /// <inheritdoc cref="DatasetPredictor.Predict"/>
    private protected Task<Tensor> Predict<TInput>(
        Dataset<TInput> data, Action begin, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        DatasetPredictor.Check(data);
        var predictor = new DatasetPredictor(Core, InferenceBatches, GivenStepsAhead, PredictionPadding);
        return calls.Run("predict", token => predictor.Predict(data, begin, predict, token), cancellationToken);
    }

    // A source belongs to one strategy, which an elastic job replaces before it runs the fit again.
    private Task<TrainingReport> Fit(Func<BatchSource<TBatch>> open, int epochs, bool canResize, CancellationToken cancellationToken)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(epochs, 1);
        calls.Launched?.PrepareFit(isSupervised: false);
        bool mayResize = canResize && calls.Launched is { IsElastic: true };
        return calls.Fit(token => new FitRunner<TBatch>(this, open(), epochs).Run(mayResize, token)!, cancellationToken);
    }

    private protected static T Checked<T>(T argument, [CallerArgumentExpression(nameof(argument))] string? name = null) where T : class =>
        argument ?? throw new ArgumentNullException(name);
}
