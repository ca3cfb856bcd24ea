using System.Diagnostics;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>Spreads trials over SSH hosts, which have no scheduler of their own. Thread-safe.</summary>
/// <param name="groups">The number of disjoint groups of hosts, each of which can run one job.</param>
internal sealed class HostPool(int groups)
{
    private static readonly TimeSpan Rest = TimeSpan.FromMinutes(2);

    private readonly int[] jobs = new int[groups];
    private readonly long[] failedAt = new long[groups];
    private readonly Dictionary<int, int> lastGroups = [];
    private readonly Lock gate = new();

    /// <summary>Returns the group with the fewest jobs, avoiding those that have just failed.</summary>
    /// <param name="trial">The trial's number.</param>
    /// <param name="stays">Whether the trial prefers its last group, because only those hosts have its checkpoint.</param>
    public int Take(int trial, bool stays)
    {
        lock (gate)
        {
            int last = stays ? lastGroups.GetValueOrDefault(trial, -1) : -1;
            int chosen = Enumerable.Range(0, groups).MinBy(group => (RecentFailure(group), group != last, jobs[group]));
            jobs[chosen]++;
            return lastGroups[trial] = chosen;
        }
    }

    public void Release(int group, bool hasFailed)
    {
        lock (gate)
        {
            jobs[group]--;
            if (hasFailed) failedAt[group] = Stopwatch.GetTimestamp();
        }
    }

    private long RecentFailure(int group) => Stopwatch.GetElapsedTime(failedAt[group]) < Rest ? failedAt[group] : 0;
}
