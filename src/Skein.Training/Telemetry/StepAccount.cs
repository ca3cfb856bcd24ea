using System.Diagnostics;
using Skein.Training.Telemetry;

namespace Skein.Training;

/// <summary>
/// Adds up where the time of one fit's steps has gone on this rank: by the trainer's phases, by a clock of its own, and by the system's
/// counts for the training thread, which are 0 where the system does not tell (Linux does). It begins at the end of the first step that it
/// is told of. For <see cref="Trainer{TBatch}.StepCompleted"/>; not thread-safe.
/// </summary>
public sealed class StepAccount
{
    private (long Time, ThreadUsage Usage)? first;
    private ThreadUsage usage;

    /// <summary>The number of steps that count.</summary>
    public long Steps { get; private set; }

    /// <summary>The sums of their phases.</summary>
    public StepPhases Phases { get; private set; }

    /// <summary>The time that has passed meanwhile.</summary>
    public TimeSpan WallTime { get; private set; }

    /// <summary>The part of it in which the thread could have run, but had no core.</summary>
    public TimeSpan CoreWait => usage.CoreWait;

    /// <summary>The part of it in which the system worked for the thread: on page faults, sockets, files and yields.</summary>
    public TimeSpan KernelTime => usage.Kernel;

    /// <summary>The number of times that the thread waited for a page of memory.</summary>
    public long PageFaults => usage.PageFaults;

    /// <summary>Adds a step, on the thread that has made it.</summary>
    public void Add(StepInfo step)
    {
        if (first is not var (time, before))
        {
            first = (Stopwatch.GetTimestamp(), ThreadUsage.Now());
            return;
        }

        (WallTime, usage) = (Stopwatch.GetElapsedTime(time), ThreadUsage.Now().Since(before));
        Phases = Phases.Plus(step.Phases);
        Steps++;
    }
}
