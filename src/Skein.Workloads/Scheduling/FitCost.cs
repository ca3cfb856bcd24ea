using Skein.Training.Planning;

namespace Skein.Workloads.Scheduling;

/// <summary>The work and the traffic of a fit, from which its duration on any number of ranks follows.</summary>
/// <param name="Steps">The expected number of steps.</param>
/// <param name="DividedSeconds">The time that one rank computes for a whole step, and that several ranks divide.</param>
internal sealed record FitCost(long Steps, double DividedSeconds)
{
    // The measurements are rough, so any team but the smallest must promise to be this much faster than that one.
    private const double MinGain = 1.1;

    // The predictions for larger teams have similar errors, so a smaller difference between them counts.
    private const double MinFurtherGain = 1.02;

    // See PrefersAllRanks.
    private const double MinGainOverAll = 1.25;

    /// <summary>The time of a step that every rank repeats, such as the optimizer's update.</summary>
    public double RepeatedSeconds { get; init; }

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

    /// <summary>Returns a team size of at least <paramref name="fewest"/> that is nearly as fast as any, usually the smallest.</summary>
    public int ChooseTeamSize(Cluster cluster, long rowBytes, int fewest = 1)
    {
        int[] sizes = [.. Enumerable.Range(fewest, cluster.Workers - fewest + 1)];
        double fastest = sizes.Min(size => PredictSeconds(size, cluster, rowBytes));
        if (PrefersAllRanks && PredictSeconds(cluster.Workers, cluster, rowBytes) <= MinGainOverAll * fastest) return cluster.Workers;
        if (PredictSeconds(fewest, cluster, rowBytes) <= MinGain * fastest) return fewest;
        return sizes.First(size => PredictSeconds(size, cluster, rowBytes) <= MinFurtherGain * fastest);
    }
}
