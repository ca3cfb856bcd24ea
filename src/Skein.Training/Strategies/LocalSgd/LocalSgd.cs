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
    private readonly LocalSgdOptions options;
    private readonly List<ParameterFragment> fragments = [];
    private StepOutcome last;
    private bool stopRequested;
    private bool stopAgreed;
    private long steps;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public LocalSgd(ProcessGroup group, LocalSgdOptions? options = null)
        : base(group)
    {
        this.options = options ?? new LocalSgdOptions();
        this.options.Validate();
        AveragesParameters = true;
    }

    // A rank that has steps to bring to the next meeting, as after one is restored, has parameters of its own.
    /// <inheritdoc/>
    protected override bool ReplicasAreEqual => fragments.TrueForAll(static fragment => !fragment.HasStepped);

    /// <summary>Cumulative compression statistics of this rank: bytes sent, compute time and error.</summary>
    public CompressionStatistics CompressionStatistics =>
        CompressedAverage.Sum([.. fragments.Select(static fragment => fragment.Compressed).OfType<CompressedAverage>()]);

    /// <summary>
    /// Records the current parameters as the baseline for the next synchronization. If the set of trainable parameters has changed, the
    /// outer optimizer is reset.
    /// </summary>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        if (!isChanged)
        {
            foreach (ParameterFragment fragment in fragments.Where(static fragment => !fragment.HasStepped)) fragment.TakeAnchor();
            return;
        }

        DropFragments();
        NamedParameter[] named = [.. ModelParameters.Of(model).Where(static entry => entry.Parameter.requires_grad)];
        foreach (IReadOnlyList<NamedParameter> part in Cut(named, options.Fragments))
        {
            fragments.Add(new ParameterFragment(Group, part, OptimizedOf, options.Compression, fragments.Count));
        }
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
    [
        .. base.State(model),
        StateTensor.OfNumber("local-sgd.steps", "", steps, Placement.Whole(), restored => steps = restored),
        .. fragments.SelectMany(static fragment => fragment.State()),
    ];

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        ThrowIfLost();
        stopRequested = step.StopRequested;
        bool stops = stopAgreed;
        if (step.HasSamples) last = step.Backward(step.ScaleOfOwn);
        step.Update(last);
        steps++;
        foreach (ParameterFragment fragment in fragments) fragment.HasStepped = true;
        bool synchronous = steps <= options.SynchronousSteps;
        MeetAfterUpdate(() => Meet([.. fragments.Where((_, index) => synchronous || IsDue(index))], synchronous));
        return last with { Stop = stops };
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => stopRequested = stopAgreed = false;

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        ThrowIfLost();
        // A second meeting after the same step would be an outer step of momentum alone.
        Meet([.. fragments.Where(static fragment => fragment.HasStepped)], steps <= options.SynchronousSteps);
        ClearStopRequest();
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) DropFragments();
        base.Dispose(disposing);
    }

    private void DropFragments()
    {
        foreach (ParameterFragment fragment in fragments) fragment.Dispose();
        fragments.Clear();
    }

    /// <summary>Fragments meet at equal distances, the last one at the end of each H steps.</summary>
    private bool IsDue(int fragment) =>
        steps % options.LocalSteps == (long)(fragment + 1) * options.LocalSteps / fragments.Count % options.LocalSteps;

    private void Meet(List<ParameterFragment> those, bool average)
    {
        long start = Stopwatch.GetTimestamp();
        foreach (ParameterFragment fragment in those)
        {
            stopAgreed |= fragment.Meet(average ? 1 : options.OuterLearningRate, average ? 0 : options.OuterMomentum, stopRequested);
        }

        if (those.Count > 0) GiveParameters();
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    /// <summary>Neighbouring parameters, in parts of about the same size; fewer parts when there are not enough parameters.</summary>
    private static IEnumerable<IReadOnlyList<NamedParameter>> Cut(NamedParameter[] parameters, int parts)
    {
        double total = parameters.Sum(static entry => entry.Parameter.numel());
        long before = 0;
        return parameters
            .Select(entry =>
            {
                double middle = before + (entry.Parameter.numel() / 2.0);
                before += entry.Parameter.numel();
                return (entry, part: (int)(middle * parts / total));
            })
            .ToArray()
            .GroupBy(static entry => entry.part, static entry => entry.entry)
            .Select(static part => (IReadOnlyList<NamedParameter>)[.. part]);
    }
}
