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
/// takes effect at the next synchronization. Parameters are equal on all ranks whenever all fragments have just synchronized, and at the
/// end of a fit. Not thread-safe.
/// </remarks>
public sealed class LocalSgd : GroupStrategy
{
    private readonly OuterOptimizer outer;
    private StepOutcome last;
    private bool stopRequested;
    private bool stopAgreed;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public LocalSgd(ProcessGroup group, LocalSgdOptions? options = null)
        : base(group)
    {
        outer = new OuterOptimizer(options ?? new LocalSgdOptions());
        AveragesParameters = true;
    }

    // A rank with unsynchronized steps, as after a restore, has its own parameters.
    /// <inheritdoc/>
    protected override bool ReplicasAreEqual => !HasUnsynchronizedSteps;

    internal bool HasUnsynchronizedSteps => outer.HasPending;

    internal bool IsStopAgreed => stopAgreed;

    /// <summary>Cumulative compression statistics of this rank: bytes sent, compute time and error.</summary>
    public CompressionStatistics CompressionStatistics =>
        CompressedAverage.Sum([.. outer.Fragments.Select(static fragment => fragment.Compressed).OfType<CompressedAverage>()]);

    internal override StrategyTraits Traits => base.Traits with { AcceptsUnequalShares = true, NeedsOneDevice = true };

    /// <summary>
    /// Records the current parameters as the baseline for the next synchronization. If the set of trainable parameters has changed, the
    /// outer optimizer is reset.
    /// </summary>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        outer.Prepare(Group, model, OptimizedOf, isChanged);
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => [.. base.State(model), .. outer.State()];

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        ThrowIfLost();
        stopRequested = step.StopRequested;
        bool stops = stopAgreed;
        if (step.HasSamples) last = step.Backward(step.ScaleOfOwn);
        else step.JoinOtherPasses();
        step.Update(last);
        List<ParameterFragment> due = outer.Advance();
        MeetAfterUpdate(() => Synchronize(due));
        return last with { Stop = stops };
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => stopRequested = stopAgreed = false;

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        ThrowIfLost();
        // A second synchronization after the same step would be an outer step of momentum alone.
        Synchronize(outer.Pending);
        ClearStopRequest();
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) outer.Dispose();
        base.Dispose(disposing);
    }

    private void Synchronize(List<ParameterFragment> due)
    {
        long start = Stopwatch.GetTimestamp();
        foreach (ParameterFragment fragment in due)
        {
            stopAgreed |= fragment.Synchronize(outer.LearningRate, outer.Momentum, RelativeShare, stopRequested);
        }

        if (due.Count > 0) GiveParameters();
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }
}
