using System.Runtime.CompilerServices;
using Skein.Collectives;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Trains any module on batches of any type. The same program trains in one process or on many ranks: only <see cref="Strategy"/> changes.
/// Each call runs on one thread of its own from start to end, because TorchSharp's dispose scopes belong to a thread; one call at a time.
/// </summary>
/// <typeparam name="TBatch">What the loss gets: some samples at once.</typeparam>
/// <remarks>
/// The loss runs the model, so strategies that have to do so themselves refuse it: <see cref="PipelineParallel"/>, and
/// <see cref="TensorParallel"/> with a divided head. <see cref="Trainer"/> is the form for them, and the shorter one where a model maps one
/// tensor to another.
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

    /// <summary>A trainer of <paramref name="model"/>; it owns none of its arguments.</summary>
    /// <param name="model">The module; its parameters say on which device training runs.</param>
    /// <param name="optimizer">An optimizer over the model's parameters. One that layers share is updated once a step.</param>
    /// <param name="loss">Runs the model on a batch, and returns the mean loss over its samples.</param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, Tensor> loss)
        : this(model, Checked(optimizer), null, new BatchObjective<TBatch>(Checked(loss), null)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, optim.Optimizer, Func{TBatch, Tensor})"/>
    /// <param name="model">The module; its parameters say on which device training runs.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="loss">Runs the model on a batch, and returns a sum and its weight; the mean over the whole step is made small.</param>
    public Trainer(nn.Module model, optim.Optimizer optimizer, Func<TBatch, LossSum> loss)
        : this(model, Checked(optimizer), null, new BatchObjective<TBatch>(null, Checked(loss))) { }

    /// <summary>
    /// A trainer that makes its optimizer when the strategy has said which parameters this rank updates: for strategies that
    /// divide them among the ranks, and for models in half precision, whose optimizer works on copies in single precision.
    /// </summary>
    /// <param name="model">The module; its parameters say on which device training runs.</param>
    /// <param name="createOptimizer">
    /// Makes the optimizer over the given parameters; called once, in the first fit. What is unfrozen before a later one comes into its
    /// first group.
    /// </param>
    /// <param name="loss">Runs the model on a batch, and returns the mean loss over its samples.</param>
    public Trainer(nn.Module model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<TBatch, Tensor> loss)
        : this(model, null, Checked(createOptimizer), new BatchObjective<TBatch>(Checked(loss), null)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The module; its parameters say on which device training runs.</param>
    /// <param name="createOptimizer">Makes the optimizer over the given parameters; called once, in the first fit.</param>
    /// <param name="loss">Runs the model on a batch, and returns a sum and its weight; the mean over the whole step is made small.</param>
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

    /// <summary>The optimizer, the caller's to dispose; null before the first fit where the trainer makes it.</summary>
    public optim.Optimizer? Optimizer { get; private set; }

    /// <summary>The way in which ranks share the work. Default: one process.</summary>
    public Strategy Strategy { get; init; } = new SingleProcess();

    /// <summary>Samples per optimizer step, over all ranks, 1 or more. Default 64.</summary>
    public int BatchSize { get; init; } = 64;

    /// <summary>
    /// Into how many micro-batches each rank splits its share of a step, to save memory, 1 or more. The result is the same.
    /// </summary>
    public int GradientAccumulation { get; init; } = 1;

    /// <summary>
    /// The number of steps whose samples are read, on other threads, while one trains: 0 or more. Data in memory are not read ahead.
    /// Default 2.
    /// </summary>
    public int StepsAhead { get; init; } = 2;

    /// <summary>The largest norm that the gradient of the whole model may have; larger ones are scaled down. Null: not clipped.</summary>
    public double? MaxGradientNorm { get; init; }

    /// <summary>
    /// The largest absolute value that an element of the gradient may have; larger ones become it, before any norm is taken. Null: not
    /// clipped.
    /// </summary>
    public double? MaxGradientValue { get; init; }

    /// <summary>The most optimizer steps in one fit, 1 or more. Null: as many as the epochs have.</summary>
    public long? MaxSteps { get; init; }

    /// <summary>
    /// The training's place in its data: what the next fit goes on from, with the samples, the learning rate and the epoch that come next.
    /// A trainer that takes over from another one is told by it where that has ended; what the optimizer and the model have learned, its
    /// caller restores, or <see cref="Restore"/> does all of it. Not to be set while a call is under way; the same on every rank.
    /// </summary>
    public TrainingPosition Position { get; set; }

    /// <summary>Seeds the order of the samples; the same on every rank.</summary>
    public long Seed { get; init; }

    /// <summary>
    /// True (the default) if every epoch has the samples in another order; else it is the data's own. The same on every rank.
    /// </summary>
    public bool Shuffle { get; init; } = true;

    /// <summary>
    /// True if the last batch of an epoch is left out where it would be smaller than the others. Default false: it counts by its samples.
    /// The same on every rank.
    /// </summary>
    public bool DropLast { get; init; }

    /// <summary>
    /// The way in which the data are divided into shares that each rank keeps. Null: every rank takes a part of each global batch of the
    /// whole.
    /// </summary>
    public DataPartition? Partition { get; init; }

    /// <summary>
    /// The learning rate of each step, counted from 0 over all fits of this trainer; set before the step in every parameter group. Null:
    /// left alone.
    /// </summary>
    public Func<long, double>? LearningRate { get; init; }

    /// <summary>Makes a schedule of TorchSharp over the optimizer, which advances after every step. Null: none.</summary>
    public Func<optim.Optimizer, optim.lr_scheduler.LRScheduler>? Scheduler { get; init; }

    /// <summary>
    /// Makes a schedule of TorchSharp over the optimizer, which advances after every epoch. A <c>ReduceLROnPlateau</c> looks at each
    /// evaluation of <see cref="Validation"/>, or without at each epoch's mean loss, where ranks train by themselves that of this rank.
    /// Null: none.
    /// </summary>
    public Func<optim.Optimizer, optim.lr_scheduler.LRScheduler>? EpochScheduler { get; init; }

    /// <summary>
    /// Makes each step's computation last this many times as long, 1 or more: a slow machine, for experiments. Default 1.
    /// </summary>
    public double Slowdown { get; init; } = 1;

    /// <summary>
    /// After every so many steps, 1 or more, the ranks compare hashes of the parameters and the optimizer's state that they have in common,
    /// and the fit ends with a <see cref="ReplicaMismatchException"/> where these have come apart. The same on every rank. Null: never.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">It is below 1.</exception>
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
    /// Finds where a loss or gradient that is no number comes from: the fit ends with a <see cref="NonFiniteValueException"/> that names
    /// the layer, the rank, the step and the samples. Looking at what every module returns takes a part of the time, so this is for a run
    /// that has gone wrong.
    /// </summary>
    public bool DetectAnomaly { get; init; }

    /// <summary>The time that a plan expects of a step, above 0, for <see cref="StepInfo.TimesPlanned"/>. Default null: none.</summary>
    public TimeSpan? PlannedStep { get; init; }

    /// <summary>Called on the training thread after every optimizer step, when <see cref="Position"/> counts it.</summary>
    public Action<StepInfo>? StepCompleted { get; init; }

    /// <summary>
    /// Trains for <paramref name="epochs"/> passes over <paramref name="trainingData"/>, or until <see cref="MaxSteps"/>.
    /// Every rank calls it with the same data. A later fit goes on at <see cref="Position"/>, where the last one has ended: with the next
    /// epoch's order of samples, or with the rest of one that was cut short, and with the next step of <see cref="LearningRate"/>. Modules
    /// that are in evaluation mode stay in it, unless the whole model is; afterwards all have the mode that they had. The model's
    /// parameters and buffers are then the same on all ranks.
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
        return Run("train", () => Fit(trainingData, epochs, cancellationToken));
    }

    /// <summary>
    /// Measures the model on <paramref name="data"/>, split over the ranks; every rank calls it and gets the same report.
    /// </summary>
    public Task<EvaluationReport> EvaluateAsync(Dataset<TBatch> data, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(data);
        return Run("evaluate", () => Evaluate(data, cancellationToken));
    }

    // The others may only see that this rank is gone.
    private Task<T> Run<T>(string name, Func<T> body) => TrainingThread.Run($"skein-{name}-{Strategy.Rank}", () =>
    {
        if (hasExplained) Strategy.Others.ExplainLeaving(null);
        hasExplained = false;
        try
        {
            return body();
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            Strategy.Others.ExplainLeaving(error);
            hasExplained = true;
            throw;
        }
    });

    private protected static T Checked<T>(T argument, [CallerArgumentExpression(nameof(argument))] string? name = null) where T : class =>
        argument ?? throw new ArgumentNullException(name);
}
