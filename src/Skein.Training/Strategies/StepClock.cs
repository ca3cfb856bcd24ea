using System.Diagnostics;
using Skein.Collectives.Recording;

namespace Skein.Training.Telemetry;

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

/// <summary>Books the time of a training thread: it is always in one phase, less its waits for others and its copies there.</summary>
/// <param name="strategy">Tells what it waits.</param>
/// <param name="modules">Learns where passes begin and end; null without a trace.</param>
internal sealed class StepClock(Strategy strategy, ModuleSpans? modules = null)
{
    // All else is what a trace has between these.
    private static readonly (TraceKind Kind, string Name)?[] Traced =
    [
        null, (TraceKind.Data, "data"), (TraceKind.Forward, "forward"), (TraceKind.Backward, "backward"),
        (TraceKind.Optimizer, "optimizer"), (TraceKind.Checkpoint, "checkpoint"),
    ];

    private readonly TimeSpan[] spent = new TimeSpan[Enum.GetValues<StepPhase>().Length];
    private TimeSpan communicated = strategy.CommunicationTime;
    private TimeSpan collective = strategy.CollectiveTime;
    private TimeSpan copied = strategy.GradientCopyTime;
    private TimeSpan waited;
    private TimeSpan copies;
    private long since = Stopwatch.GetTimestamp();
    private StepPhase phase;

    /// <summary>Begins with a phase.</summary>
    /// <returns>The one that it was in.</returns>
    public StepPhase Enter(StepPhase next)
    {
        long now = Stopwatch.GetTimestamp();
        TimeSpan communication = strategy.CommunicationTime, wait = communication - communicated, copy = strategy.GradientCopyTime - copied;
        spent[(int)phase] += Stopwatch.GetElapsedTime(since, now) - wait - copy;
        (waited, copies, copied) = (waited + wait, copies + copy, copied + copy);
        if (modules is not null) Trace(now, next);
        (since, communicated) = (now, communication);
        (StepPhase before, phase) = (phase, next);
        return before;
    }

    /// <summary>Returns what has been booked, and begins anew.</summary>
    public StepPhases ReadAndReset()
    {
        Enter(phase);
        // Some strategies tell only at the end of a step how long they have waited in its passes.
        TimeSpan excess = TimeSpan.Zero;
        foreach (ref TimeSpan time in spent.AsSpan())
        {
            if (time >= TimeSpan.Zero) continue;
            excess -= time;
            time = TimeSpan.Zero;
        }

        TimeSpan forward = this[StepPhase.Forward], backward = this[StepPhase.Backward], passes = forward + backward;
        double rest = passes > TimeSpan.Zero ? Math.Max(0, 1 - (excess / passes)) : 0;
        TimeSpan inCollectives = strategy.CollectiveTime, beside = inCollectives - collective - waited;
        collective = inCollectives;
        var phases = new StepPhases(
            this[StepPhase.Data], forward * rest, backward * rest, waited, this[StepPhase.Optimizer], this[StepPhase.Checkpoint],
            this[StepPhase.Other] + copies)
        {
            Copies = copies,
            Overlapped = beside > TimeSpan.Zero ? beside : TimeSpan.Zero,
        };
        Array.Clear(spent);
        waited = copies = TimeSpan.Zero;
        return phases;
    }

    private void Trace(long now, StepPhase next)
    {
        if (phase == StepPhase.Backward) modules!.EndBackward(now);
        if (Traced[(int)phase] is (var kind, var name) && now > since) TraceLog.OfThisProcess.Add(kind, name, since, now);
        if (next == StepPhase.Backward) modules!.BeginBackward(now);
    }

    private TimeSpan this[StepPhase of] => spent[(int)of];
}
