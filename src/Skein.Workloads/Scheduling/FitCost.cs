using Skein.Training.Backends;

namespace Skein.Workloads.Scheduling;

/// <summary>The work and the traffic of a fit, from which its duration on any number of ranks follows.</summary>
/// <param name="Steps">The expected number of steps.</param>
/// <param name="DividedSeconds">The time that one rank computes for a whole step, and that several ranks divide.</param>
internal sealed record FitCost(long Steps, double DividedSeconds)
{
    // The measurements are rough, so times within this factor count as equal.
    private const double MinGain = 1.1;

    // The predictions for larger teams have similar errors, so a smaller difference between them counts.
    private const double MinFurtherGain = 1.02;

    // See PrefersAllRanks.
    private const double MinGainOverAll = 1.25;

    /// <summary>The time of a step that every rank repeats, such as the optimizer's update.</summary>
    public double RepeatedSeconds { get; init; }

    /// <summary>The part of <see cref="RepeatedSeconds"/> that is Muon's update, which ranks divide if it has enough matrices.</summary>
    public double MuonSeconds { get; init; }

    /// <summary>The number of messages in a step of which each must wait for the one before it.</summary>
    public double Hops { get; init; }

    /// <summary>The number of further reduce-scatters and all-gathers in a step, whose hops grow with the team.</summary>
    public double Passes { get; init; }

    /// <summary>The bytes that a rank exchanges in a step. Each of k ranks keeps a k-th of them, and sends the rest.</summary>
    public double Bytes { get; init; }

    /// <summary>The share of a rank's divided computation during which the step's communication already runs.</summary>
    public double OverlappingShare { get; init; }

    /// <summary>Whether ranks are left out only for a clear gain, because the times are too rough to decide a close choice.</summary>
    public bool PrefersAllRanks { get; init; }

    /// <summary>The fewest ranks whose memory holds the activations of a step.</summary>
    public int FewestRanks { get; init; } = 1;

    /// <summary>The work of all the job's independent fits, in multiples of this one, which is the longest.</summary>
    public double Fits { get; init; } = 1;

    /// <summary>The most teams that those fits can keep busy.</summary>
    public int MaxTeams { get; init; } = 1;

    /// <summary>Returns the cost if the ranks divide Muon's update evenly, which is the best case for many ranks.</summary>
    public FitCost DivideMuon() =>
        this with { DividedSeconds = DividedSeconds + MuonSeconds, RepeatedSeconds = RepeatedSeconds - MuonSeconds, MuonSeconds = 0 };

    /// <summary>Returns the seconds of all fits on teams of a size.</summary>
    /// <param name="teamSize">From 1 to the number of ranks.</param>
    /// <param name="cluster">The ranks.</param>
    /// <param name="rowBytes">The size of the divided rows, which must first move to any team that is smaller than the job.</param>
    public double PredictSeconds(int teamSize, Cluster cluster, long rowBytes)
    {
        double share = DividedSeconds / teamSize;
        double step = RepeatedSeconds + share;
        if (teamSize > cluster.WorkersPerHost)
        {
            double latency = (Hops + (Passes * CollectiveVolume.Steps(CollectiveKind.AllGather, teamSize))) * cluster.Latency;
            double transfer = Bytes * (teamSize - 1) / teamSize / cluster.BytesPerSecond;
            step += Math.Max(0, latency + transfer - (OverlappingShare * share));
        }

        int teams = cluster.Workers / teamSize;
        double waves = Math.Max(1, Fits / teams);
        double movedBytes = teamSize == cluster.Workers ? 0 : (double)rowBytes / teamSize;
        return (waves * Steps * step) + (movedBytes / cluster.BytesPerSecond);
    }

    /// <summary>Returns a team size of at least <paramref name="fewest"/> that is nearly as fast as any.</summary>
    public int ChooseTeamSize(Cluster cluster, long rowBytes, int fewest = 1)
    {
        int[] sizes = [.. Enumerable.Range(fewest, cluster.Workers - fewest + 1)];
        double fastest = sizes.Min(size => PredictSeconds(size, cluster, rowBytes));
        double onAll = PredictSeconds(cluster.Workers, cluster, rowBytes);
        if (PrefersAllRanks && onAll <= MinGainOverAll * fastest) return cluster.Workers;
        bool isFewestFast = PredictSeconds(fewest, cluster, rowBytes) <= MinGain * fastest;
        if (isFewestFast && fewest <= cluster.WorkersPerHost) return fewest;
        // A smaller team on several hosts still depends on the network, and must first copy the rows.
        if (onAll <= MinGain * fastest) return cluster.Workers;
        return isFewestFast ? fewest : sizes.First(size => PredictSeconds(size, cluster, rowBytes) <= MinFurtherGain * fastest);
    }

    /// <summary>Returns the fewest of a cluster's hosts on which a job would fit in about so many seconds, and its time there.</summary>
    public (int Hosts, double Seconds) FindFewestHosts(double seconds, Cluster cluster, long rowBytes, int fewestRanks)
    {
        for (int hosts = cluster.CountHosts(fewestRanks); hosts < cluster.Hosts; hosts++)
        {
            Cluster smaller = cluster with { Workers = hosts * cluster.WorkersPerHost };
            double predicted = PredictSeconds(ChooseTeamSize(smaller, rowBytes, fewestRanks), smaller, rowBytes);
            if (predicted <= MinGain * seconds) return (hosts, predicted);
        }

        return (cluster.Hosts, seconds);
    }
}
