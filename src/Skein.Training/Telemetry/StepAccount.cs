using System.Diagnostics;
using Skein.Training.Reports;

namespace Skein.Training.Telemetry;

/// <summary>
/// Accumulates a breakdown of this rank's step time during one fit: by training phase, by wall clock, and by the operating system's
/// counters for the training thread (0 where unavailable; Linux provides them). The first step is excluded. Call it from
/// <see cref="Trainer{TBatch}.StepCompleted"/>. Not thread-safe.
/// </summary>
internal sealed class StepAccount
{
    private (long Time, ThreadUsage Usage)? first;
    private ThreadUsage usage;

    /// <summary>The number of steps measured.</summary>
    public long Steps { get; private set; }

    /// <summary>The total time in each phase over the measured steps.</summary>
    public StepPhases Phases { get; private set; }

    /// <summary>The wall-clock time of the measured steps.</summary>
    public TimeSpan WallTime { get; private set; }

    /// <summary>The time that the training thread was runnable but waiting for a CPU core.</summary>
    public TimeSpan CoreWait => usage.CoreWait;

    /// <summary>The time that the training thread spent in the kernel: on page faults, sockets, files and yields.</summary>
    public TimeSpan KernelTime => usage.Kernel;

    /// <summary>The number of page faults of the training thread.</summary>
    public long PageFaults => usage.PageFaults;

    /// <summary>Records a step. Call it on the training thread.</summary>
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
