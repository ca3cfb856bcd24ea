using Skein.Core.Platform;
using Skein.Training.Reports;

namespace Skein.Training.Loop.Balancing;

/// <summary>One rank's times for a step, in seconds.</summary>
/// <param name="Busy">The time that the rank would need even if it never waited for another rank.</param>
/// <param name="Total">The time including the waits for other ranks.</param>
internal readonly record struct BusyTime(double Busy, double Total);

/// <summary>
/// Measures how long a rank computes in each step, for <see cref="BatchBalancer"/>. Validation, callbacks and checkpoints are excluded,
/// because their time does not depend on the local batch size.
/// </summary>
/// <remarks>
/// Under a CPU quota, such as a Kubernetes limit, a rank computes in a burst and is then throttled while it communicates. The throttling
/// looks like a wait for other ranks. Such a rank's busy time is therefore at least the step's CPU time divided by the quota.
/// </remarks>
/// <param name="quota">The process's CPU quota in cores, or null.</param>
/// <param name="readCpuTime">Returns the CPU time that the process has used.</param>
internal sealed class BusyTimer(double? quota, Func<TimeSpan> readCpuTime)
{
    private TimeSpan? cpuTimeBefore;

    public static BusyTimer ForThisProcess() => new(SystemCounters.Current.ReadCpuQuota(), static () => Environment.CpuUsage.TotalTime);

    /// <summary>Returns the times of the step that has just ended.</summary>
    public BusyTime Measure(in StepPhases phases)
    {
        TimeSpan computing = phases.Data + phases.Forward + phases.Backward + phases.Copies + phases.Optimizer;
        double total = (computing + phases.Communication).TotalSeconds;
        if (quota is null) return new(computing.TotalSeconds, total);

        TimeSpan cpuTime = readCpuTime();
        double quotaSeconds = (cpuTime - (cpuTimeBefore ?? cpuTime)).TotalSeconds / quota.Value;
        cpuTimeBefore = cpuTime;
        return new(Math.Max(computing.TotalSeconds, quotaSeconds), total);
    }
}
