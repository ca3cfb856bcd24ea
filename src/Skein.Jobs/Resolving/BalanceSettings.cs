namespace Skein.Jobs.Resolving;

/// <summary>Checks <see cref="JobSpec.Balance"/> for the strategies whose workers share each batch.</summary>
internal static class BalanceSettings
{
    /// <summary>Refuses balancing that the job cannot have. Parameter servers check the option themselves.</summary>
    public static void Check(ValidatedJob job)
    {
        if (!job.Spec.Balance || job.Strategy.Traits.HasServers) return;
        string? obstacle = job.Spec.Deterministic ? "--deterministic, which rules out choices by timing" : FindObstacle(job.Spec);
        if (obstacle is null) return;
        throw new UsageException($"--balance does not work with {obstacle}: remove one of the two options");
    }

    /// <summary>Returns the option that rules out unequal shares, with the reason; null if there is none.</summary>
    public static string? FindObstacle(JobSpec spec)
    {
        if (spec.LocalData) return "--local-data, which keeps the rows on their hosts";
        if (spec.BackupWorkers > 0) return "--backup-workers, which leaves out the slowest workers instead";
        if (spec.Functions is not null) return "--functions, whose invocations have no lasting speed";
        return null;
    }
}
