using System.Diagnostics;
using Skein.Collectives.Recording;
using Skein.Training.Reports;
using Skein.Training.Telemetry;

namespace Skein.Training.Strategies;

/// <summary>The phase that a training thread is in.</summary>
internal enum StepPhase
{
    Other,
    Data,
    Forward,
    Backward,
    Optimizer,
    Checkpoint,
}

/// <summary>
/// Splits a training thread's time into phases, for the step's time breakdown and the trace. The thread is always in one phase. Its waits
/// for other ranks and its gradient copies are subtracted from that phase, and reported separately.
/// </summary>
/// <param name="strategy">The strategy, which measures the waits and copies.</param>
/// <param name="modules">Receives the start and end of each backward pass; null without a trace.</param>
internal sealed class StepClock(Strategy strategy, ModuleSpans? modules = null)
{
    // The trace event of each StepPhase. Other has none: it is the gaps between the events.
    private static readonly (TraceKind Kind, string Name)?[] Traced =
    [
        null, (TraceKind.Data, "data"), (TraceKind.Forward, "forward"), (TraceKind.Backward, "backward"),
        (TraceKind.Optimizer, "optimizer"), (TraceKind.Checkpoint, "checkpoint"),
    ];

    private readonly TimeSpan[] spent = new TimeSpan[Enum.GetValues<StepPhase>().Length];

    // The strategy's cumulative times when they were last read.
    private TimeSpan lastCommunicationTime = strategy.CommunicationTime;
    private TimeSpan lastCollectiveTime = strategy.CollectiveTime;
    private TimeSpan lastCopyTime = strategy.GradientCopyTime;

    // The totals since the last ReadAndReset.
    private TimeSpan waited, copies;

    private long phaseStart = Stopwatch.GetTimestamp();

    /// <summary>The current phase.</summary>
    public StepPhase Phase { get; private set; }

    /// <summary>Ends the current phase, and starts another.</summary>
    /// <returns>The phase that has ended.</returns>
    public StepPhase Enter(StepPhase next)
    {
        long now = Stopwatch.GetTimestamp();
        TimeSpan wait = strategy.CommunicationTime - lastCommunicationTime;
        TimeSpan copy = strategy.GradientCopyTime - lastCopyTime;
        lastCommunicationTime += wait;
        lastCopyTime += copy;

        spent[(int)Phase] += Stopwatch.GetElapsedTime(phaseStart, now) - wait - copy;
        waited += wait;
        copies += copy;
        if (modules is not null) Trace(now, next);

        StepPhase previous = Phase;
        Phase = next;
        phaseStart = now;
        return previous;
    }

    /// <summary>Counts some of the time of the current phase towards another.</summary>
    public void Reassign(TimeSpan time, StepPhase phase)
    {
        spent[(int)Phase] -= time;
        spent[(int)phase] += time;
    }

    /// <summary>Returns the time of each phase since the last call.</summary>
    public StepPhases ReadAndReset()
    {
        Enter(Phase);
        // Some strategies report the waits in their passes only at the end of a step, which makes a later phase negative. That excess
        // is subtracted from the forward and backward passes instead, in proportion.
        TimeSpan excess = TimeSpan.Zero;
        foreach (ref TimeSpan time in spent.AsSpan())
        {
            if (time >= TimeSpan.Zero) continue;
            excess -= time;
            time = TimeSpan.Zero;
        }

        TimeSpan forward = this[StepPhase.Forward], backward = this[StepPhase.Backward];
        TimeSpan passes = forward + backward;
        double computeFraction = passes > TimeSpan.Zero ? Math.Max(0, 1 - (excess / passes)) : 0;

        // The time in collectives for which this thread did not wait has overlapped with computation.
        TimeSpan collectiveTime = strategy.CollectiveTime;
        TimeSpan overlapped = collectiveTime - lastCollectiveTime - waited;
        lastCollectiveTime = collectiveTime;

        var phases = new StepPhases(
            this[StepPhase.Data], forward * computeFraction, backward * computeFraction, waited, this[StepPhase.Optimizer],
            this[StepPhase.Checkpoint], this[StepPhase.Other] + copies)
        {
            Copies = copies,
            Overlapped = overlapped > TimeSpan.Zero ? overlapped : TimeSpan.Zero,
        };
        Array.Clear(spent);
        waited = copies = TimeSpan.Zero;
        return phases;
    }

    private void Trace(long now, StepPhase next)
    {
        if (Phase == StepPhase.Backward) modules!.EndBackward(now);
        if (Traced[(int)Phase] is (var kind, var name) && now > phaseStart) TraceLog.OfThisProcess.Add(kind, name, phaseStart, now);
        if (next == StepPhase.Backward) modules!.BeginBackward(now);
    }

    private TimeSpan this[StepPhase of] => spent[(int)of];
}
