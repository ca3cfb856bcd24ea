namespace Skein.Jobs.Resolving;

/// <summary>Reads and checks <see cref="JobSpec.FitWorkers"/>.</summary>
internal static class FitWorkerSettings
{
    public const string Option = "--fit-workers";

    /// <summary>Returns the number that a job asks for; null for <c>auto</c>.</summary>
    /// <exception cref="UsageException">The value is invalid.</exception>
    public static int? Read(JobSpec spec)
    {
        if (spec.FitWorkers is null or "auto") return null;
        if (Usage.TryParseNumber(spec.FitWorkers, out int workers) && workers >= 1) return workers;
        throw new UsageException($"{Option} is '{spec.FitWorkers}': pass auto, or a number of workers from 1");
    }

    /// <summary>Refuses a job that asks for fewer workers than must take part.</summary>
    public static void Check(ValidatedJob job)
    {
        int? asked = Read(job.Spec);
        int max = job.Elastic?.Most ?? job.WorldSize;
        if (asked < max && FindReasonForAll(job) is { } reason)
        {
            throw new UsageException($"{Option} is {asked}, but all {max} workers must fit, because {reason}: pass {Option} auto");
        }
    }

    /// <summary>Returns whether a model of this job can be fitted by only some of its workers.</summary>
    public static bool AllowsFewer(ValidatedJob job)
    {
        bool isAccepted = job.Network is not null || job.Task.Traits.Options.Contains(Option);
        return isAccepted && job.Strategy.Traits.AllowsSmallerTeam && FindReasonForAll(job) is null;
    }

    private static string? FindReasonForAll(ValidatedJob job)
    {
        if (job.Spec.LocalData) return "--local-data keeps the rows on their hosts";
        if (job.Compression is not null) return "--compression makes the model depend on their number";
        if (job.Spec.BackupWorkers > 0) return "--backup-workers leaves out the slowest ones in each step";
        if (job is { Redundancy.Losses: > 0, Network: not null }) return "--redundancy backs up the state of each on the others";
        if (job.Spec.ElasticBatch is not null) return "--elastic-batch makes the model depend on their number";
        if (job is PreparedJob { Data.HasRankShards: true }) return "the workload gives each its own samples";
        return null;
    }
}
