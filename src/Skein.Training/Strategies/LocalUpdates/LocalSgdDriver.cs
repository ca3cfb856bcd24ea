using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Reports;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LocalUpdates;

/// <summary>
/// <see cref="LocalSgd"/> for workers that run elsewhere, such as serverless functions. The trainer replays the steps that they have taken,
/// so its callbacks, validation and checkpoints work as usual, and this strategy applies the outer optimizer. Not thread-safe.
/// </summary>
/// <remarks>
/// A round is a sequence of steps that the workers take without communicating. The model is the workers' mean only after a round's last
/// step, so a round must end wherever the model is evaluated or saved. Requests to stop or save take effect there. The outer optimizer
/// works on <em>fragments</em>, groups of parameters that are synchronized together. A parameter's <em>anchor</em> is its value at its last
/// synchronization.
/// </remarks>
internal sealed class LocalSgdDriver : GroupStrategy, IDeclaresTraits
{
    private readonly OuterOptimizer outer;
    private readonly int workers;
    private readonly Func<int, long, IEnumerable<(string Name, Tensor Value)>> readModel;
    private readonly Queue<StepOutcome> round = new();
    private nn.Module? model;
    private TimeSpan stepTime;
    private bool hasAverage;

    /// <summary>Creates the strategy.</summary>
    /// <param name="group">A group of this process alone.</param>
    /// <param name="options">The settings, without compression.</param>
    /// <param name="workers">The number of workers.</param>
    /// <param name="readModel">Enumerates a worker's trainable parameters and buffers after a step. The strategy disposes them.</param>
    public LocalSgdDriver(
        ProcessGroup group, LocalSgdOptions options, int workers, Func<int, long, IEnumerable<(string Name, Tensor Value)>> readModel)
        : base(group)
    {
        outer = new OuterOptimizer(options);
        this.workers = workers;
        this.readModel = readModel;
    }

    /// <summary>Whether the next step needs a call of <see cref="BeginRound"/>.</summary>
    public bool IsBetweenRounds => round.Count == 0;

    /// <summary>The maximum number of steps in the next round.</summary>
    public long StepsToSynchronization => outer.StepsToSynchronization;

    /// <summary>The parameters that were just synchronized. They replace the workers' local values before the next round.</summary>
    public IEnumerable<(string Name, Tensor Value)> Synchronized =>
        outer.Fragments.Where(static fragment => !fragment.HasStepped).SelectMany(static fragment => fragment.Anchors);

    /// <summary>Returns a description of a dataset that differs if a worker has loaded other samples.</summary>
    public static string Identify<TBatch>(Dataset<TBatch> data) =>
        $"{data.Count} {(data.Digest() is { Length: > 0 } digest ? digest : "samples")}";

    StrategyTraits IDeclaresTraits.Traits => GroupTraits with { StepsIndependently = true, NeedsOneDevice = true, RemoteWorkers = workers };

    /// <summary>Supplies a round that all workers have completed.</summary>
    /// <param name="outcomes">The first worker's result of each step.</param>
    /// <param name="duration">The round's wall time, which is spread evenly over its steps.</param>
    public void BeginRound(IReadOnlyList<StepOutcome> outcomes, TimeSpan duration)
    {
        foreach (StepOutcome outcome in outcomes) round.Enqueue(outcome);
        stepTime = duration / outcomes.Count;
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => [.. base.State(model), .. outer.State()];

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        this.model = model;
        outer.Prepare(Group, model, OptimizedOf, isChanged);
    }

    /// <summary>Assigns no samples to this process, so that none are read.</summary>
    internal override IEnumerable<SampleRange> AssignSamples(DistributedSampler sampler) =>
        base.AssignSamples(sampler).Select(static range => new SampleRange(range.Start, 0, range.GlobalBatchSize));

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        StepOutcome outcome = round.Dequeue();
        List<ParameterFragment> due = outer.AdvanceStep();
        hasAverage = false;
        if (IsBetweenRounds) Synchronize(due);
        return outcome with { Stop = IsBetweenRounds };
    }

    /// <inheritdoc/>
    protected internal override StepInfo WithMeasurements(StepInfo step) =>
        step with { ComputeTime = stepTime, Phases = default(StepPhases) with { Other = stepTime } };

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        if (outer.HasPending) Synchronize(outer.Pending);
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) outer.Dispose();
        base.Dispose(disposing);
    }

    private void Synchronize(List<ParameterFragment> due)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        if (!hasAverage) AverageWorkerModels();
        hasAverage = true;
        foreach (ParameterFragment fragment in due) fragment.ApplyOuterStep(outer.LearningRate, outer.Momentum);
        CopyMastersToModel();
    }

    /// <summary>
    /// Sets the parameters to the workers' mean, and the fragments' differences to the mean change since the last synchronization. Buffers
    /// come from worker 0.
    /// </summary>
    /// <remarks>
    /// Like an all-reduce on one host, it adds in rank order and divides last, so the result is bitwise that of <see cref="LocalSgd"/>.
    /// </remarks>
    private void AverageWorkerModels()
    {
        var parameters = outer.Fragments.SelectMany(static fragment => fragment.Views).ToDictionary(static views => views.Name);
        var buffers = model!.named_buffers().ToDictionary(static entry => entry.name, static entry => entry.buffer);
        foreach (ParameterViews views in parameters.Values)
        {
            views.Difference.zero_();
            views.Optimized.zero_();
        }

        for (int worker = 0; worker < workers; worker++)
        {
            var missing = new HashSet<string>(parameters.Keys);
            foreach ((string name, Tensor value) in readModel(worker, outer.Steps))
            {
                using (value)
                {
                    if (worker == 0) buffers.GetValueOrDefault(name)?.copy_(value);
                    if (!missing.Remove(name)) continue;
                    using Tensor workerValue = HostStaging.ToDevice(value, parameters[name].Anchor.device);
                    using Tensor difference = parameters[name].Anchor - workerValue;
                    parameters[name].Difference.add_(difference);
                    parameters[name].Optimized.add_(workerValue);
                }
            }

            if (missing.Count > 0) throw new InvalidDataException($"the model of worker {worker} has no parameter '{missing.First()}'");
        }

        foreach (ParameterViews views in parameters.Values)
        {
            views.Difference.div_(workers);
            views.Optimized.div_(workers);
        }
    }
}
