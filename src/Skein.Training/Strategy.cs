using System.Diagnostics;
using Skein.Collectives;
using Skein.Collectives.Recording;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using Skein.Training.Telemetry;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The way in which several ranks train one model: the line of a program that changes when it is distributed in another way. Every rank
/// makes the same calls in the same order, on one thread.
/// </summary>
/// <remarks>
/// A strategy of one's own is a <see cref="GroupStrategy"/> in most cases, and then has to say no more than what a step is:
/// <c>samples/OwnStrategy</c> is one.
/// </remarks>
public abstract partial class Strategy : IDisposable, IAsyncDisposable
{
    private nn.Module? model;
    private MasterWeights? masters;
    private OptimizedParameters? offered;
    private ProcessGroup? joined;
    private ModuleSpans? modules;

    /// <summary>
    /// Joins the job that a launcher has put this process into, with a strategy that leaves it when it is disposed; without a launcher, the
    /// strategy is for this process alone. For a program that has no other use for the group, which it would have to dispose last.
    /// </summary>
    /// <param name="create">Makes the strategy, as in <c>group => new DataParallel(group)</c>.</param>
    /// <param name="cancellationToken">Ends the wait for the other ranks.</param>
    public static async Task<T> JoinAsync<T>(Func<ProcessGroup, T> create, CancellationToken cancellationToken = default)
        where T : Strategy
    {
        ArgumentNullException.ThrowIfNull(create);
        ProcessGroup group = await ProcessGroup.InitializeAsync(cancellationToken: cancellationToken).ConfigureAwait(false);
        try
        {
            T strategy = create(group);
            strategy.joined = group;
            return strategy;
        }
        catch
        {
            await group.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>
    /// Joins as <see cref="JoinAsync{T}(Func{ProcessGroup, T}, CancellationToken)"/> does, for a loop of one's own: also
    /// <see cref="Attach(nn.Module, optim.Optimizer)"/>es the model and its optimizer.
    /// </summary>
    /// <param name="create">Makes the strategy, as in <c>group => new DataParallel(group)</c>.</param>
    /// <param name="model">What is trained.</param>
    /// <param name="optimizer">Over the model's parameters.</param>
    /// <param name="cancellationToken">Ends the wait for the other ranks.</param>
    public static async Task<T> JoinAsync<T>(
        Func<ProcessGroup, T> create, nn.Module model, optim.Optimizer optimizer, CancellationToken cancellationToken = default)
        where T : Strategy => await JoinedAsync(JoinAsync(create, cancellationToken), model, optimizer).ConfigureAwait(false);

    private protected static async Task<T> JoinedAsync<T>(Task<T> joining, nn.Module model, optim.Optimizer optimizer)
        where T : Strategy
    {
        T strategy = await joining.ConfigureAwait(false);
        try
        {
            strategy.Attach(model, optimizer);
            return strategy;
        }
        catch
        {
            await strategy.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>This rank's place among those that share the global batch, from 0. Ranks that divide a model have the same.</summary>
    public abstract int Rank { get; }

    /// <summary>The number of ranks, or of groups of ranks that divide a model, that share the global batch.</summary>
    public abstract int WorldSize { get; }

    /// <summary>True if this is the one rank of all that is to print and to write files.</summary>
    public bool IsMain => Rank == 0 && Others.Groups.All(static group => group.Rank == 0);

    /// <summary>The time that the training thread has waited for other ranks since the strategy was made.</summary>
    public TimeSpan CommunicationTime { get; protected set; }

    /// <summary>
    /// True if the parameters and the optimizer's state are those of whole steps. A step that throws leaves this true if it had changed
    /// nothing yet; once it is false, only a training that was saved before can go on, with a new strategy.
    /// </summary>
    public bool IsConsistent { get; private set; } = true;

    /// <summary>
    /// Makes the ranks' models one: to be called before the first step. A later call with the same model, as a <see cref="Trainer"/> makes
    /// at the beginning of each fit, takes in what has changed since: which parameters are trained, and values that were put into it.
    /// </summary>
    /// <exception cref="InvalidOperationException">The ranks' models differ, or another model is attached already.</exception>
    public void Attach(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is not null && !ReferenceEquals(this.model, model))
        {
            throw new InvalidOperationException($"another model is already attached; use one {GetType().Name} for each model");
        }

        Parameter[] trained = ModelParameters.Trainable(model);
        masters?.Of(trained);
        Prepare(model, this.model is null || !trained.SequenceEqual(Trained, ModelParameters.Identity));
        Trained = ModelParameters.Trainable(model);
        this.model = model;
    }

    /// <summary>
    /// Attaches a model, and lets its optimizer update what this rank has of it from now on. With parameters in half precision, one over
    /// <see cref="OptimizedParameters"/> updates copies in single precision instead.
    /// </summary>
    /// <param name="model">As above.</param>
    /// <param name="optimizer">One of TorchSharp's, new, over the model's parameters; its groups and their options stay.</param>
    /// <exception cref="NotSupportedException">The parameters are divided, and the optimizer cannot go over to parts of them.</exception>
    public void Attach(nn.Module model, optim.Optimizer optimizer)
    {
        ArgumentNullException.ThrowIfNull(optimizer);
        // Before others are in the place of the parameters that the optimizer is over.
        Func<OptimizedParameters, optim.Optimizer>? move = DividesParameters ? OptimizerParameters.Move(optimizer, model) : null;
        Attach(model);
        move?.Invoke(OptimizedParameters(model));
        AttachedOptimizer = optimizer;
    }

    /// <summary>
    /// Returns this rank's part of a batch that all ranks have: a loop of one's own then goes through its data as in one process, and the
    /// ranks share each step.
    /// </summary>
    /// <param name="batch">The same on every rank, of any shape.</param>
    /// <param name="dimension">The dimension that counts the samples.</param>
    /// <returns>
    /// A view; the first ranks have one sample more where the batch does not divide, and the last none where it has too few.
    /// </returns>
    public Tensor PartOf(Tensor batch, int dimension = 0)
    {
        ArgumentNullException.ThrowIfNull(batch);
        (int start, int count) = DistributedSampler.Split((int)batch.shape[dimension], WorldSize, Rank);
        return batch.narrow(dimension, start, count);
    }

    /// <inheritdoc cref="PartOf(Tensor, int)"/>
    /// <param name="batch">The same samples on every rank, to be put together afterwards.</param>
    /// <returns>The first ranks have one sample more where the batch does not divide, and the last none where it has too few.</returns>
    public IReadOnlyList<T> PartOf<T>(IReadOnlyList<T> batch)
    {
        ArgumentNullException.ThrowIfNull(batch);
        (int start, int count) = DistributedSampler.Split(batch.Count, WorldSize, Rank);
        return [.. batch.Skip(start).Take(count)];
    }

    /// <summary>The optimizer that updates what this rank has of the model already; null where only the model was attached.</summary>
    internal optim.Optimizer? AttachedOptimizer { get; private set; }

    /// <summary>The parameters that this rank's optimizer is to update, each once. Attaches the model, if that is not done.</summary>
    public OptimizedParameters OptimizedParameters(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is null) Attach(model);
        return offered = new OptimizedParameters(this, model);
    }

    /// <summary>
    /// Takes the place of <c>optimizer.step()</c> in a loop of one's own, after the backward passes. The gradient is the sum of the ranks'
    /// gradients divided by the sum of their weights; where ranks step by themselves, each divides by its own. So a loss that is a mean
    /// over equally many samples on every rank needs no weight, and one that is a sum over n of them has the weight n.
    /// </summary>
    /// <param name="optimizer">The attached one, or one over <see cref="OptimizedParameters"/>.</param>
    /// <param name="weight">What this rank's gradients count, from 0.</param>
    /// <param name="maxNorm">
    /// The largest norm that the gradient of the whole model may have; larger ones are scaled down. Null: not clipped.
    /// </param>
    /// <param name="maxValue">The largest absolute value of an element of the gradient; larger ones become it. Null: not clipped.</param>
    /// <param name="stop">Whether this rank wants to end.</param>
    /// <returns>Whether all ranks are to end after this step, since one wants to.</returns>
    public bool Step(optim.Optimizer optimizer, double weight = 1, double? maxNorm = null, double? maxValue = null, bool stop = false)
    {
        ArgumentNullException.ThrowIfNull(optimizer);
        if (!double.IsFinite(weight) || weight < 0)
        {
            throw new ArgumentOutOfRangeException(nameof(weight), weight, "the weight must be finite and at least 0");
        }

        if (model is null) throw new InvalidOperationException("no model is attached; call Attach before the first step");
        IReadOnlySet<Parameter> updated = OptimizerParameters.Distinct(optimizer);
        if (Trained.Count > 0 && !(offered ?? (DividesParameters ? Enumerable.Empty<Parameter>() : Trained)).Any(updated.Contains))
        {
            throw new InvalidOperationException(
                "the optimizer has none of the parameters that this rank updates: create it from "
                + $"strategy.{nameof(OptimizedParameters)}(model)");
        }

        DenseGradients.Make(Trained);
        long began = Stopwatch.GetTimestamp();
        modules?.EndBackward(began);
        bool ends = Run(new TrainingStep(optimizer, [.. updated], (float)weight, stop) { MaxNorm = maxNorm, MaxValue = maxValue }).Stop;
        TraceLog.OfThisProcess.Add(TraceKind.Optimizer, "optimizer", began);
        // A trainer has its own.
        modules ??= ModuleSpans.Of(model);
        modules?.EndStep();
        return ends;
    }

    /// <summary>
    /// Ends a fit, or a loop of one's own, after its last step: the model takes its final parameters and buffers, the same on every rank.
    /// </summary>
    public void Complete()
    {
        Finish();
        SynchronizeBuffers();
    }

    /// <summary>Makes a step, and knows afterwards whether anything has changed.</summary>
    internal StepOutcome Run(TrainingStep step)
    {
        step.Owner = this;
        try
        {
            return Step(step);
        }
        catch
        {
            IsConsistent &= !step.HasChanged;
            throw;
        }
    }

    /// <summary>
    /// Leaves the job, as one who has done its part, and frees the strategy's memory. A process group that it was given stays open.
    /// </summary>
    public async ValueTask DisposeAsync()
    {
        await LeaveAsync().ConfigureAwait(false);
        Dispose(true);
        if (joined is not null) await joined.DisposeAsync().ConfigureAwait(false);
        GC.SuppressFinalize(this);
    }

    /// <inheritdoc cref="DisposeAsync"/>
    public void Dispose()
    {
        LeaveAsync().AsTask().Block();
        Dispose(true);
        joined?.DisposeAsync().AsTask().Block();
        GC.SuppressFinalize(this);
    }

    /// <summary>
    /// Told by <see cref="Attach(nn.Module)"/> of the model: what the strategy keeps for each trained parameter is to be made, or to be
    /// made anew.
    /// </summary>
    /// <param name="model">The model, which may have been attached before.</param>
    /// <param name="isChanged">Whether others of its parameters are trained than before; at first true.</param>
    protected virtual void Prepare(nn.Module model, bool isChanged) { }

    /// <summary>
    /// Makes one step: <see cref="TrainingStep.Backward(double)"/>, what the ranks do with the gradients, and
    /// <see cref="TrainingStep.Update"/>. What throws before the update leaves the parameters as they were.
    /// </summary>
    /// <returns>What the ranks have agreed on.</returns>
    protected abstract StepOutcome Step(TrainingStep step);

    /// <summary>
    /// Replaces each value by its sum over the global batch's parts: ranks of one part that hold the same model count once. Collective.
    /// </summary>
    protected internal abstract void Sum(Span<double> values);

    /// <summary>After the last step of a fit: the model takes its final parameters, the same on every rank.</summary>
    protected internal virtual void Finish() { }

    /// <summary>
    /// Returns what else this rank has to remember from one step to the next: the attached model's buffers, and what the strategy keeps
    /// besides the parameters and the optimizer's state.
    /// </summary>
    public virtual IEnumerable<StateTensor> State(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        return model.named_buffers().Select(entry => new StateTensor(
            "buffer", entry.name, entry.buffer.alias().DetachFromDisposeScope(),
            new Placement(TensorSlice.Whole(entry.buffer.shape), StateRule.PerRank, Rank, WorldSize)));
    }

    /// <summary>Frees the strategy's memory.</summary>
    protected virtual void Dispose(bool disposing)
    {
        if (disposing) masters?.Dispose();
    }
}
