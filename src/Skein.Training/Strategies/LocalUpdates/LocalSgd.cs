using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Strategies;
using Skein.Training.Strategies.LocalUpdates;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Local SGD: every rank trains with its own optimizer on its slice of each global batch, and the ranks synchronize only every H steps,
/// where H is <c>LocalSgdOptions.LocalSteps</c> (Stich 2019, "Local SGD converges fast and communicates little"). This sends H times fewer
/// bytes than <see cref="DataParallel"/>. Synchronization either averages the parameters or takes an outer optimizer step (DiLoCo).
/// </summary>
/// <remarks>
/// Each step has three parts:
/// <list type="number">
/// <item>Each rank updates its own copy of the model, without communicating.</item>
/// <item>At the end of a round of H steps, the ranks average their parameters' changes, and the outer optimizer applies the mean. The model
/// can be split into fragments, whose rounds end at different steps.</item>
/// <item>In a long round, a rank waits if it is far ahead of the slowest one.</item>
/// </list>
/// A step's loss covers only this rank's samples, before the update, because averaging it would cost a round trip per step. A stop request
/// takes effect at the next synchronization, but a cancellation or a checkpoint also interrupts a round that lasts for seconds. Parameters
/// are equal on all ranks whenever all fragments have just synchronized, and at the end of a fit. Not thread-safe.
/// <para>
/// Optimizer state stays local, and compression applies to the parameters' changes. An outer optimizer with several fragments is Streaming
/// DiLoCo.
/// </para>
/// </remarks>
public sealed class LocalSgd : GroupStrategy, IDeclaresTraits
{
    private readonly OuterOptimizer outer;
    private readonly bool needsPacer;
    private readonly bool averagesEveryStep;
    private RoundPacer? pacer;

    // The outcome of this rank's latest step with samples. A step without samples reports it again.
    private StepOutcome lastOutcome;

    // Whether this rank wants to stop. The next synchronization tells all ranks, and sets IsStopScheduled.
    private bool stopRequested;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public LocalSgd(ProcessGroup group, LocalSgdOptions? options = null)
        : base(group)
    {
        options ??= new LocalSgdOptions();
        outer = new OuterOptimizer(options);
        needsPacer = options.LocalSteps >= RoundPacer.MinLocalSteps;
        averagesEveryStep = options.LocalSteps == 1;
        AveragesParameters = true;
    }

    // Between synchronizations, or after a restore from such a step, each rank has different parameters.
    /// <inheritdoc/>
    protected override bool ReplicasAreEqual => !HasUnsynchronizedSteps;

    internal bool HasUnsynchronizedSteps => outer.HasPending;

    /// <inheritdoc cref="OuterOptimizer.Steps"/>
    internal long Steps => outer.Steps;

    /// <summary>Whether the next step ends with a synchronization.</summary>
    internal bool IsSynchronizationNext => outer.StepsToSynchronization == 1;

    /// <summary>Whether all ranks know of a stop request, and so will stop after the next step.</summary>
    internal bool IsStopScheduled { get; private set; }

    /// <summary>The clock that times the steps of a round.</summary>
    internal TimeProvider Time { get; init; } = TimeProvider.System;

    /// <summary>Cumulative compression statistics of this rank: bytes sent, compute time and error.</summary>
    internal CompressionStatistics CompressionStatistics =>
        CompressedAverage.Sum([.. outer.Fragments.Select(static fragment => fragment.Compressed).OfType<CompressedAverage>()]);

    StrategyTraits IDeclaresTraits.Traits => AddGroupState(DeclaredTraits.LocalSgd) with
    {
        AveragesEveryStep = averagesEveryStep,
        UnsynchronizedSteps = outer.UnsynchronizedSteps,
    };

    /// <summary>
    /// Records the current parameters as the baseline for the next synchronization. If the set of trainable parameters has changed, the
    /// outer optimizer is reset.
    /// </summary>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        outer.Prepare(Group, model, OptimizedOf, isChanged);
        pacer = null;
    }

    /// <summary>Makes the parameters the baseline for the next synchronization, unless they have unsynchronized steps.</summary>
    internal void AcceptParameters() => outer.UpdateAnchors();

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => [.. base.State(model), .. outer.State()];

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        ThrowIfLost();
        if (needsPacer && !step.IsOfDistributedLoop) pacer ??= new RoundPacer(Group, Time);
        stopRequested = step.StopRequested;
        bool stopsAfterThisStep = IsStopScheduled;

        RunLocalStep(step);
        List<ParameterFragment> dueFragments = outer.AdvanceStep();
        pacer?.CountStep();
        // The local update already counts, so if a rank is lost here, the next step's ThrowIfLost reports it.
        SynchronizeAfterUpdate(() =>
        {
            Synchronize(dueFragments);
            stopsAfterThisStep |= PaceRound(step);
        });
        return lastOutcome with { Stop = stopsAfterThisStep };
    }

    /// <summary>Runs the forward and backward passes and the inner optimizer, with the mean loss of this rank's samples.</summary>
    private void RunLocalStep(TrainingStep step)
    {
        // ScaleOfOwn turns this rank's part of the global batch's mean loss into the mean over its own samples. A rank without samples must
        // still join the collectives that the other ranks' passes may call.
        if (step.HasSamples) lastOutcome = step.BackwardMeasured(step.ScaleOfOwn);
        else step.JoinOtherPasses();
        step.Update(lastOutcome);
    }

    /// <summary>Averages each fragment's change over the ranks, and takes an outer step. Stop requests travel along.</summary>
    private void Synchronize(List<ParameterFragment> fragments)
    {
        using var timer = TimeCommunication();
        foreach (ParameterFragment fragment in fragments)
        {
            IsStopScheduled |= fragment.Synchronize(outer.LearningRate, outer.Momentum, RelativeBatchSize, stopRequested);
        }

        if (fragments.Count > 0) CopyMastersToModel();
    }

    /// <summary>Waits if this rank is far ahead. Returns whether all ranks interrupt the round now, to save or cancel.</summary>
    private bool PaceRound(TrainingStep step)
    {
        if (pacer is null) return false;
        // A callback's request to finish waits for the end of the round, so that the final model does not depend on timing.
        bool isUrgent = step.StopRequested && step.Batch?.Requests != ControlRequests.Finish;
        using (TimeCommunication()) return pacer.Pace(isUrgent && !IsStopScheduled, outer);
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => stopRequested = IsStopScheduled = false;

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        ThrowIfLost();
        // Only fragments with unsynchronized steps take part. For any other, the outer step would consist of momentum alone.
        Synchronize(outer.Pending);
        ClearStopRequest();
        pacer = null;
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) outer.Dispose();
        base.Dispose(disposing);
    }
}
