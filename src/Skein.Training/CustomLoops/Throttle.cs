using System.Diagnostics;

namespace Skein.Training.CustomLoops;

/// <summary>Spaces out a recurring task, so that it takes a fixed fraction of the time. Not thread-safe.</summary>
/// <remarks>
/// The task's cost is the shorter of its last two durations. One slow run, in which the code was compiled or the thread was preempted,
/// therefore does not delay the next run.
/// </remarks>
/// <param name="factor">The time between two runs, as a multiple of the task's cost.</param>
/// <param name="free">The part of the cost that does not count.</param>
internal sealed class Throttle(int factor, TimeSpan free = default)
{
    private long lastEnd;
    private TimeSpan lastDuration;
    private TimeSpan cost;

    public bool IsDue => Stopwatch.GetElapsedTime(lastEnd) >= (cost - free) * factor;

    /// <summary>Records a run that has just ended.</summary>
    public void Record(TimeSpan duration)
    {
        lastEnd = Stopwatch.GetTimestamp();
        cost = duration < lastDuration ? duration : lastDuration;
        lastDuration = duration;
    }
}
