using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The attached model, the others of the job, and the moments at which strategies of this library have more to do than a step.
/// </content>
public abstract partial class Strategy
{
    private WholeModel? whole;

    /// <summary>The way in which the attached model lies on the ranks, and is run there.</summary>
    internal IModelLayout Layout => this as IModelLayout ?? (whole ??= new WholeModel(this));

    /// <summary>
    /// True if this rank's optimizer is over other parameters than the model's own: those of <see cref="OptimizedParameters"/>.
    /// </summary>
    internal bool DividesParameters => this is IModelLayout;

    /// <summary>The others of the job; none by default.</summary>
    internal IOtherRanks Others { get; private protected init; } = new RanksOfGroups([]);

    /// <summary>True if ranks have parameters of their own while they train, which come together by averaging.</summary>
    internal bool AveragesParameters { get; private protected init; }

    /// <summary>
    /// True if ranks share out an epoch's samples as they go. A fit then ends with an epoch, and what is left of its first one counts as
    /// one.
    /// </summary>
    internal bool SharesOutEpochs { get; private protected init; }

    /// <summary>True if a step has some use for the samples of the next one.</summary>
    internal bool LooksAhead { get; private protected set; }

    /// <summary>The time that this rank has spent in collectives, beside its computation too.</summary>
    internal TimeSpan CollectiveTime => Others.Groups.Aggregate(TimeSpan.Zero, static (sum, group) => sum + group.CollectiveTime);

    /// <summary>The time that this rank has spent moving gradients to where they are sent from.</summary>
    internal virtual TimeSpan CopyTime => TimeSpan.Zero;

    /// <summary>Adds what only this strategy knows of the step that it has just made.</summary>
    internal virtual StepInfo WithMeasurements(StepInfo step) => step;

    /// <summary>
    /// Set by a strategy around this one whose ranks divide the model: makes what backward passes have left in some parameters' gradients
    /// the gradients of the whole model, or says that this has to wait until all ranks have made their passes. Null where there is none.
    /// </summary>
    internal Func<IEnumerable<Parameter>, bool>? CompleteGradients { get; set; }

    /// <summary>The parameters that require a gradient, of the attached model, each once.</summary>
    internal IReadOnlyList<Parameter> Trained { get; private set; } = [];

    /// <summary>The copy in single precision that an optimizer updates in place of a parameter, or that itself.</summary>
    private protected Parameter OptimizedOf(Parameter parameter) => masters?.Of(parameter) ?? parameter;

    /// <summary>The same for several; makes missing copies, and takes over values that parameters were given since.</summary>
    private protected IReadOnlyList<Parameter> OptimizedOf(IReadOnlyList<Parameter> parameters)
    {
        if (masters is null && parameters.Any(MasterWeights.IsNeededFor)) masters = new MasterWeights();
        return masters?.Of(parameters) ?? parameters;
    }

    /// <summary>Gives a strategy inside of this one the same copies.</summary>
    /// <returns>False if there are none.</returns>
    private protected bool ShareCopies(Strategy? inner)
    {
        if (inner is not null) inner.masters = masters;
        return masters is not null;
    }

    /// <summary>Hands the gradients on to what the optimizer updates.</summary>
    internal void TakeGradients() => masters?.TakeGradients();

    /// <summary>The model takes what the optimizer, or other ranks, have made of its parameters.</summary>
    internal void GiveParameters() => masters?.Give();

    /// <summary>
    /// Disables gradient synchronization until the result is disposed, like PyTorch's <c>no_sync</c>. Use it for all but the last
    /// micro-batch of a step.
    /// </summary>
    public IDisposable NoSync() => Pause();

    /// <summary>
    /// Broadcasts rank 0's buffers, such as running statistics, to all ranks. All ranks must call it. <see cref="Complete"/> and a
    /// <see cref="Trainer"/>'s evaluations do this automatically; in a custom training loop, call it before evaluating or saving the model.
    /// </summary>
    public void SynchronizeBuffers() => ShareBuffers();

    /// <summary>
    /// Enumerates the full, unsharded parameters by name in <c>state_dict</c> order. Each tensor is valid only until the next one is
    /// requested. Every rank must enumerate all of them, and gets the same values.
    /// </summary>
    public IEnumerable<(string Name, Tensor Value)> FullParameters(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        return Layout.Parameters(model);
    }

    /// <summary>
    /// Enumerates <see cref="FullParameters"/> followed by the model's persistent buffers, such as running statistics, ready to save with
    /// <see cref="SafeTensors"/>. All ranks must call it.
    /// </summary>
    public IEnumerable<(string Name, Tensor Value)> FullState(nn.Module model) => FullParameters(model).Concat(Layout.Buffers(model));

    /// <summary>
    /// All-gathers <paramref name="values"/> in rank order, omitting failed ranks if the strategy tolerates failures. All ranks must call
    /// it with the same number of values.
    /// </summary>
    public double[][] Gather(ReadOnlySpan<double> values) => CollectValues(values);

    /// <summary>
    /// Says where a fit begins, once a model is attached: at the trainer's position, or later where the job is further on, as one that
    /// others have begun or that its servers went on with.
    /// </summary>
    /// <param name="at">The trainer's position.</param>
    /// <param name="sampler">The fit's.</param>
    internal virtual FitStart Begin(TrainingPosition at, DistributedSampler sampler) => new(at, at);

    /// <summary>The steps of an epoch, and which of its samples this rank takes in each.</summary>
    /// <param name="sampler">Set to the epoch.</param>
    internal virtual IEnumerable<SampleRange> Samples(DistributedSampler sampler)
    {
        for (int i = 0; i < sampler.BatchesPerEpoch; i++)
        {
            (int start, int count) = sampler.LocalSlice(i);
            yield return new SampleRange(start, count, sampler.GlobalBatchSize(i));
        }
    }

    private protected virtual IDisposable Pause() => new Pausing(static () => { });

    /// <summary>All ranks go on after the step in which they had agreed to stop. Every rank calls it.</summary>
    internal virtual void GoOn() { }

    /// <summary>
    /// Told when <see cref="IModelLayout.Holders"/> and <see cref="State"/> have got values: what follows from them has to be made anew.
    /// Collective.
    /// </summary>
    /// <param name="model">The attached model.</param>
    /// <param name="names">Of what has got values (<see cref="StateTensor.Name"/>).</param>
    internal virtual void Restored(nn.Module model, IReadOnlySet<string> names) => GiveParameters();

    private protected virtual void ShareBuffers()
    {
        if (WorldSize == 1) return;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        foreach (Tensor buffer in model!.buffers())
        {
            var values = new double[buffer.numel()];
            if (Rank == 0) buffer.to(float64).cpu().contiguous().data<double>().CopyTo(values);
            Sum(values);
            buffer.copy_(tensor(values).view(buffer.shape));
        }
    }

    private protected virtual double[][] CollectValues(ReadOnlySpan<double> values)
    {
        var all = new double[WorldSize * values.Length];
        values.CopyTo(all.AsSpan(Rank * values.Length));
        Sum(all);
        return [.. all.Chunk(values.Length)];
    }

    /// <summary>Tells others that this rank has done its part.</summary>
    private protected virtual ValueTask LeaveAsync() => default;

    /// <summary>Ends a pause, once.</summary>
    private protected sealed class Pausing(Action end) : IDisposable
    {
        private Action? end = end;

        public void Dispose() => Interlocked.Exchange(ref end, null)?.Invoke();
    }
}

/// <summary>One rank's share of a step.</summary>
/// <param name="Start">Where it begins in the epoch's order.</param>
/// <param name="Count">Its number of samples; may be 0.</param>
/// <param name="GlobalBatchSize">The number of samples in the step, over all ranks.</param>
internal readonly record struct SampleRange(int Start, int Count, int GlobalBatchSize);
