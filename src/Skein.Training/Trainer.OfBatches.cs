using System.Runtime.CompilerServices;
using Skein.Collectives;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Trains any module on batches of any type. The same program runs in one process or on many ranks: only <see cref="Strategy"/> changes.
/// Each call runs on a dedicated thread, because TorchSharp's dispose scopes are per thread; make one call at a time.
/// </summary>
/// <typeparam name="TBatch">The batch type, which is passed to the loss function.</typeparam>
/// <remarks>
/// The loss function runs the model, so this class does not support strategies that must run it themselves: <see cref="PipelineParallel"/>,
/// and <see cref="TensorParallel"/> with a sharded head. Use <see cref="Trainer"/> for those, and for any model that maps one tensor to
/// another.
/// </remarks>
public partial class Trainer<TBatch>
{
    private readonly nn.Module model;
    private Func<OptimizedParameters, optim.Optimizer>? createOptimizer;
    private Func<OptimizedParameters, optim.Optimizer>? move;
    private readonly Objective<TBatch> objective;
    private readonly HashSet<Parameter> offered = new(ModelParameters.Identity);
    private IReadOnlyList<Parameter> optimized = [];
    private IReadOnlyList<Parameter> withGradients = [];
    private IReadOnlyList<BackwardFailure> failures = [];
    private bool hasExplained;

    /// <summary>Creates a trainer for <paramref name="model"/>. The caller keeps ownership of all arguments.</summary>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters. A tied parameter is updated once per step.</param>
    /// <param name="loss">Runs the model on a batch, and returns the mean loss over its samples.</param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, Tensor> loss)
        : this(model, Checked(optimizer), null, new BatchObjective<TBatch>(Checked(loss), null)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, optim.Optimizer, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="loss">
    /// Runs the model on a batch and returns a loss sum and its weight; the mean over the whole step is minimized.
    /// </param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, LossSum> loss)
        : this(model, Checked(optimizer), null, new BatchObjective<TBatch>(null, Checked(loss))) { }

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
        : this(model, null, Checked(createOptimizer), new BatchObjective<TBatch>(Checked(loss), null)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">Makes the optimizer over the given parameters; called once, in the first fit.</param>
    /// <param name="loss">
    /// Runs the model on a batch and returns a loss sum and its weight; the mean over the whole step is minimized.
    /// </param>
    public Trainer(nn.Module model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<TBatch, LossSum> loss)
        : this(model, null, Checked(createOptimizer), new BatchObjective<TBatch>(null, Checked(loss))) { }

    private protected Trainer(
        nn.Module model, optim.Optimizer? optimizer, Func<OptimizedParameters, optim.Optimizer>? createOptimizer,
        Objective<TBatch> objective)
    {
        ArgumentNullException.ThrowIfNull(model);
        this.model = model;
        Optimizer = optimizer;
        this.createOptimizer = createOptimizer;
        this.objective = objective;
    }

    /// <summary>The optimizer, which the caller must dispose. With an optimizer factory, it is null until the first fit.</summary>
    public optim.Optimizer? Optimizer { get; private set; }

    /// <summary>The distribution strategy. Default: a single process.</summary>
    public Strategy Strategy { get; init; } = new SingleProcess();

    /// <summary>The global batch size: samples per optimizer step across all ranks, 1 or more. Default 64.</summary>
    public int BatchSize { get; init; } = 64;

    /// <summary>
    /// The number of micro-batches that each rank accumulates per step, 1 or more. It saves memory without changing the result.
    /// </summary>
    public int GradientAccumulation { get; init; } = 1;

    /// <summary>The number of steps to prefetch on background threads, 0 or more. In-memory data is not prefetched. Default 2.</summary>
    public int StepsAhead { get; init; } = 2;

    /// <summary>The norm to clip the whole model's gradient to, like <c>clip_grad_norm_</c>. Null disables clipping.</summary>
    public double? MaxGradientNorm { get; init; }

    /// <summary>The absolute value to clip each gradient element to, before norm clipping. Null disables clipping.</summary>
    public double? MaxGradientValue { get; init; }

    /// <summary>The maximum number of optimizer steps per fit, 1 or more. Null means no limit.</summary>
    public long? MaxSteps { get; init; }

    /// <summary>
    /// The position from which the next fit continues: it determines the next samples, learning rate and epoch. Setting it does not restore
    /// the model or optimizer; <see cref="Restore"/> restores everything. Do not set it during a call. Must be the same on every rank.
    /// </summary>
    public TrainingPosition Position { get; set; }

    /// <summary>Seeds the order of the samples; the same on every rank.</summary>
    public long Seed { get; init; }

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
    public Func<long, double>? LearningRate { get; init; }

    /// <summary>Creates a TorchSharp learning-rate scheduler that advances after every step. Null for none.</summary>
    public Func<optim.Optimizer, optim.lr_scheduler.LRScheduler>? Scheduler { get; init; }

    /// <summary>
    /// Creates a TorchSharp learning-rate scheduler that advances after every epoch. A <c>ReduceLROnPlateau</c> monitors each
    /// <see cref="Validation"/> result or, without validation, each epoch's mean loss (this rank's, if ranks train independently). Null for
    /// none.
    /// </summary>
    public Func<optim.Optimizer, optim.lr_scheduler.LRScheduler>? EpochScheduler { get; init; }

    /// <summary>Slows each step's computation by this factor, 1 or more, to emulate a straggler. Default 1.</summary>
    public double Slowdown { get; init; } = 1;

    /// <summary>
    /// The interval, in steps (1 or more), at which ranks compare hashes of their replicated parameters and optimizer state. A mismatch
    /// ends the fit with a <see cref="ReplicaMismatchException"/>. Must be the same on every rank. Null disables the check.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is less than 1.</exception>
    public long? VerifyReplicas
    {
        get;
        init
        {
            if (value is { } steps) ArgumentOutOfRangeException.ThrowIfLessThan(steps, 1, nameof(VerifyReplicas));
            field = value;
        }
    }

    /// <summary>
    /// Whether to trace a NaN or infinite loss or gradient to its source. The fit then ends with a <see cref="NonFiniteValueException"/>
    /// that names the layer, rank, step and samples. Checking every module's output is slow, so enable it only for debugging.
    /// </summary>
    public bool DetectAnomaly { get; init; }

    /// <summary>The predicted step time, greater than 0, used to compute <see cref="StepInfo.TimesPlanned"/>. Default null.</summary>
    public TimeSpan? PlannedStep { get; init; }

    /// <summary>Called on the training thread after every optimizer step, once <see cref="Position"/> has advanced.</summary>
    public Action<StepInfo>? StepCompleted { get; init; }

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
    /// No parameter of the model requires a gradient, or the optimizer has one that is not the model's.
    /// </exception>
    public Task<TrainingReport> FitAsync(Dataset<TBatch> trainingData, int epochs = 1, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(trainingData);
        ArgumentOutOfRangeException.ThrowIfLessThan(epochs, 1);
        return Run("train", () => Fit(trainingData, epochs, cancellationToken), cancellationToken);
    }

    /// <summary>
    /// Evaluates the model on <paramref name="data"/>, sharded across the ranks. Every rank must call it, and gets the same report.
    /// </summary>
    public Task<EvaluationReport> EvaluateAsync(Dataset<TBatch> data, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(data);
        return Run("evaluate", () => Evaluate(data, cancellationToken), cancellationToken);
    }

    // The others may only see that this rank is gone.
    private Task<T> Run<T>(string name, Func<T> body, CancellationToken cancellationToken) =>
        TrainingThread.Run($"skein-{name}-{Strategy.Rank}", () => Guarded(body, cancellationToken));

    private T Guarded<T>(Func<T> body, CancellationToken cancellationToken)
    {
        if (hasExplained) Strategy.Others.ExplainLeaving(null);
        hasExplained = false;
        try
        {
            try
            {
                return body();
            }
            catch (Exception error)
            {
                foreach (ITrainerCallback callback in active) callback.OnFitInterrupted(context!, error);
                active = [];
                throw;
            }
        }
        catch (PeerLostException)
        {
            if (SaveAlone(cancellationToken) is { } saved) throw saved;
            throw;
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            Strategy.Others.ExplainLeaving(error);
            hasExplained = true;
            throw;
        }
    }

    private protected static T Checked<T>(T argument, [CallerArgumentExpression(nameof(argument))] string? name = null) where T : class =>
        argument ?? throw new ArgumentNullException(name);
}
