using Skein.Workloads.Scheduling;

namespace Skein.Jobs;

/// <summary>Tells the user when the network slows a fit down, and whether fewer machines would be as fast.</summary>
internal static class CommunicationAdvice
{
    // A shorter fit is not worth a note, and its times are mostly those of first calls.
    private const double ShortestFitSeconds = 1;

    // A fit that waits for this share of its time would be a third faster without the network.
    private const double NotableShare = 0.25;

    /// <summary>Explains a measured choice that leaves machines out of the fit.</summary>
    public static void NoteChoice(int teamSize, FitCost cost, Cluster cluster)
    {
        int machines = CountMachines(teamSize * cost.MostTeams, cluster.WorkersPerHost);
        if (machines >= CountMachines(cluster.Workers, cluster.WorkersPerHost)) return;
        NoticeLog.Raise(NoticeCode.CommunicationBound,
            $"fitting each model on {teamSize} of {cluster.Workers} workers, because more would wait for communication "
            + $"({8 * cluster.BytesPerSecond / 1e6:N0} Mbit/s, {1000 * cluster.Latency:0.0#} ms): {Plural.Count(machines, "machine")} "
            + "would fit as fast");
    }

    /// <summary>Returns a note if the ranks of a finished fit have waited for the network for a notable time; otherwise null.</summary>
    /// <param name="usage">The times of the ranks that have fitted one model together.</param>
    /// <param name="workersPerHost">The number of ranks on a machine.</param>
    public static Notice? JudgeWaiting(IReadOnlyList<RankUsage> usage, int workersPerHost)
    {
        double computing = usage.Sum(static rank => rank.ComputeSeconds);
        double waiting = usage.Sum(static rank => rank.CommunicationSeconds);
        double fitSeconds = (computing + waiting) / usage.Count;
        int machines = CountMachines(usage.Count, workersPerHost);
        if (machines == 1 || fitSeconds < ShortestFitSeconds) return null;
        // The others also wait for the slowest rank, which a faster network would not change.
        double share = usage.Min(static rank => rank.CommunicationSeconds) / fitSeconds;
        if (share < NotableShare) return null;

        string text = $"the {usage.Count} workers waited for communication for {share:P0} of the fit";
        int enough = CountMachines(Math.Max(1, (int)Math.Ceiling(computing / fitSeconds)), workersPerHost);
        // Fewer machines would wait too, so they are an alternative only if waiting is most of the time.
        if (share > 0.5 && enough < machines) text += $": about {Plural.Count(enough, "machine")} would be as fast";
        return new(NoticeCode.CommunicationBound, text);
    }

    private static int CountMachines(int workers, int workersPerHost) => (workers + workersPerHost - 1) / workersPerHost;
}
