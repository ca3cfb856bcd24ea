using Skein.Jobs.Results;
using Skein.Training.Replication;
using Skein.Training.Strategies.Auto;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Workers;

/// <summary>Tells the user when the network slows a fit down, and whether fewer machines would be as fast.</summary>
internal static class CommunicationAdvice
{
    // A shorter fit is not worth a note, and its times are mostly those of first calls.
    private const double ShortestFitSeconds = 1;

    // A fit that waits for this share of its time would be a third faster without the network.
    private const double NotableShare = 0.25;

    // Even with perfect scaling, one machine of many makes less difference than the error of a prediction.
    private const double MaxShareOfMachines = 0.75;

    /// <summary>Returns a note if the trial before a fit predicts that fewer machines would be as fast; otherwise null.</summary>
    /// <param name="job">The job.</param>
    /// <param name="teamSize">The number of ranks that will fit one model.</param>
    /// <param name="cost">The trial's result, whose <see cref="FitCost.FewestRanks"/> also have the memory for the rows.</param>
    /// <param name="cluster">The job's ranks.</param>
    /// <param name="rowBytes">The size of the divided rows.</param>
    public static Notice? JudgeTrial(PreparedJob job, int teamSize, FitCost cost, Cluster cluster, long rowBytes)
    {
        FitCost judged = cost.DivideMuon();
        double seconds = judged.PredictSeconds(teamSize, cluster, rowBytes);
        (int enough, double secondsOnFewer) = judged.FindFewestHosts(seconds, cluster, rowBytes, cost.FewestRanks);
        string link = $"{8 * cluster.BytesPerSecond / 1e6:N0} Mbit/s, {1000 * cluster.Latency:0.0#} ms";
        int used = cluster.CountHosts(teamSize * cost.MaxTeams);
        AutoForecast? forecast = job.Network is null ? null : PredictAuto(job, teamSize, cost, cluster);
        if (used < cluster.Hosts)
        {
            return new(NoticeCode.CommunicationBound,
                $"fitting each model on {teamSize} of {cluster.Workers} workers, because more would wait for communication ({link}): "
                + $"{Plural.Count(Math.Min(used, enough), "machine")} would train as fast{Append(forecast)}");
        }

        if (enough > MaxShareOfMachines * cluster.Hosts || seconds < ShortestFitSeconds) return null;
        // A lossy method is not worth advising if fewer machines are faster still.
        if (forecast?.StepSeconds * cost.Steps >= secondsOnFewer) forecast = null;
        string comparison = secondsOnFewer < (1 - NotableShare) * seconds ? "faster than" : "about as fast as";
        return new(NoticeCode.CommunicationBound,
            $"{Plural.Count(enough, "machine")} would train {comparison} these {cluster.Hosts}: trial steps and the network ({link}) "
            + $"predict {secondsOnFewer:0.00} s on {enough}, and {seconds:0.00} s on {cluster.Hosts}{Append(forecast)}");
    }

    /// <summary>Raises a note on rank 0 if a finished fit has waited for the network for a notable time. Collective.</summary>
    public static void NoteWaiting(Worker worker, ProcessGroup group, IReadOnlyList<RankUsage> usage)
    {
        int workersPerHost = FitPlacement.CountWorkersPerHost(worker, group);
        // An emulated link stands for a machine for each rank.
        if (ValueCollectives.AllTrue(group, worker.Place.Emulation is not null)) workersPerHost = 1;
        if (JudgeWaiting(usage, workersPerHost) is not { } notice) return;
        bool hasForecast = worker.Options is { Network: not null, Compression: null } && group.Backend == CollectiveBackend.Host;
        AutoForecast? forecast = hasForecast ? PredictAuto(worker, group, usage) : null;
        // A second note would name another number of machines than the trial's.
        bool isAdvised = NoticeLog.All.Any(static earlier => earlier.Kind == NoticeCode.CommunicationBound);
        if (group.Rank == 0 && !isAdvised) NoticeLog.Raise(NoticeCode.CommunicationBound, notice.Text + Append(forecast));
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

    private static AutoForecast? PredictAuto(PreparedJob job, int teamSize, FitCost cost, Cluster cluster)
    {
        var link = new LinkSpeed(cluster.Latency, cluster.BytesPerSecond);
        double compute = cost.RepeatedSeconds + (cost.DividedSeconds / cluster.Workers);
        var costs = new SyncCosts(cluster.Workers, (long)cost.Bytes / NetworkCost.RingPasses, link, compute);
        return AutoForecast.Predict(job, costs, cost.Steps, cost.PredictSeconds(teamSize, cluster, rowBytes: 0) / cost.Steps);
    }

    private static AutoForecast? PredictAuto(Worker worker, ProcessGroup group, IReadOnlyList<RankUsage> usage)
    {
        var link = LinkSpeed.Measure(group);
        long steps = Math.Max(1, usage[0].Samples / worker.Options.Plan.BatchSize);
        RankUsage slowest = usage.MaxBy(static rank => rank.ComputeSeconds)!;
        SyncCosts model = AutoStrategy.DescribeModel(worker.Model, group.WorldSize);
        double reducedBytes = (double)slowest.BytesSent / steps * group.WorldSize / (NetworkCost.RingPasses * (group.WorldSize - 1));
        SyncCosts costs = model with
        {
            Link = link,
            ComputeSeconds = slowest.ComputeSeconds / steps,
            UsedRowBytes = (long)Math.Clamp(reducedBytes - model.GradientBytes, 0, model.EmbeddingBytes),
        };
        return AutoForecast.Predict(worker.Options, costs, steps, (slowest.ComputeSeconds + slowest.CommunicationSeconds) / steps);
    }

    private static string Append(AutoForecast? forecast) => forecast is null ? "" : $"; {forecast}";

    private static int CountMachines(int workers, int workersPerHost) => (workers + workersPerHost - 1) / workersPerHost;
}
