using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Local SGD: every rank trains with its own optimizer on its slice of each global batch, and the ranks synchronize only every H steps,
/// where H is <c>LocalSgdOptions.LocalSteps</c> (Stich 2019, "Local SGD converges fast and communicates little"). This sends H times fewer
/// bytes than <see cref="DataParallel"/>. Synchronization either averages the parameters or takes an outer optimizer step (DiLoCo).
/// </summary>
/// <remarks>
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
    private readonly bool isPaced;
    private readonly bool averagesEveryStep;
    private RoundPacer? pacer;
    private StepOutcome lastOutcome;
    private bool stopRequested;
    private bool isStopScheduled;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public LocalSgd(ProcessGroup group, LocalSgdOptions? options = null)
        : base(group)
    {
        options ??= new LocalSgdOptions();
        outer = new OuterOptimizer(options);
        isPaced = options.LocalSteps >= RoundPacer.MinLocalSteps;
        averagesEveryStep = options.LocalSteps == 1;
        AveragesParameters = true;
    }

    // A rank with unsynchronized steps, as after a restore, has its own parameters.
    /// <inheritdoc/>
    protected override bool ReplicasAreEqual => !HasUnsynchronizedSteps;

    internal bool HasUnsynchronizedSteps => outer.HasPending;

    internal bool IsStopScheduled => isStopScheduled;

    /// <summary>The clock that times the steps of a round.</summary>
    internal TimeProvider Time { get; init; } = TimeProvider.System;

    /// <summary>Cumulative compression statistics of this rank: bytes sent, compute time and error.</summary>
    public CompressionStatistics CompressionStatistics =>
        CompressedAverage.Sum([.. outer.Fragments.Select(static fragment => fragment.Compressed).OfType<CompressedAverage>()]);

    StrategyTraits IDeclaresTraits.Traits =>
        AddGroupState(DeclaredTraits.LocalSgd) with { AveragesEveryStep = averagesEveryStep, UnsharedSteps = outer.UnsynchronizedSteps };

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

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => [.. base.State(model), .. outer.State()];

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        ThrowIfLost();
        if (isPaced) pacer ??= new RoundPacer(Group, Time);
        stopRequested = step.StopRequested;
        bool stops = isStopScheduled;
        if (step.HasSamples) lastOutcome = step.BackwardMeasured(step.ScaleOfOwn);
        else step.JoinOtherPasses();
        step.Update(lastOutcome);
        List<ParameterFragment> due = outer.AdvanceStep();
        pacer?.CountStep();
        SynchronizeAfterUpdate(() =>
        {
            Synchronize(due);
            stops |= PaceRound(step);
        });
        return lastOutcome with { Stop = stops };
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => stopRequested = isStopScheduled = false;

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        ThrowIfLost();
        // A second synchronization after the same step would be an outer step of momentum alone.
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

    /// <summary>Returns whether the ranks interrupt the round after this step.</summary>
    private bool PaceRound(TrainingStep step)
    {
        if (pacer is null) return false;
        // A callback's stop waits for the synchronization, so that the final model does not depend on timing.
        bool isUrgent = step.StopRequested && step.Batch?.Requests != ControlRequests.Finish;
        long start = Stopwatch.GetTimestamp();
        bool interrupts = pacer.Pace(isUrgent && !isStopScheduled, outer);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        return interrupts;
    }

    private void Synchronize(List<ParameterFragment> due)
    {
        long start = Stopwatch.GetTimestamp();
        foreach (ParameterFragment fragment in due)
        {
            isStopScheduled |= fragment.Synchronize(outer.LearningRate, outer.Momentum, RelativeBatchSize, stopRequested);
        }

        if (due.Count > 0) CopyMastersToModel();
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }
}
