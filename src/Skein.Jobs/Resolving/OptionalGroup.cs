using Skein.Collectives.Rendezvous;
using Skein.Data.Images;

namespace Skein.Jobs.Resolving;

/// <summary>Whether workers that can train without a process group form one, to divide their data.</summary>
/// <param name="Obstacle">The reason why they do not, with the remedy; null if they do.</param>
internal sealed record OptionalGroup(string? Obstacle)
{
    // The size from which image shards are streamed. Less is not worth connections that the job would otherwise not need.
    private const int MinMebibytes = 8;

    public static OptionalGroup Formed { get; } = new(Obstacle: null);

    public static OptionalGroup Unlaunched { get; } =
        new("these workers read independently: to divide it, start skein train with skein launch, without a Redis store");

    /// <summary>Returns the job with the decision of all its workers. It lists their files, but reads none. Collective.</summary>
    public static async Task<ValidatedJob> DecideAsync(ValidatedJob job)
    {
        // Hosts with other options would not all vote, or would join different kinds of jobs.
        await SharedOptions.CheckLaunchedAsync(job);
        if (job is not { WorldSize: > 1, Strategy.Traits.MayFormGroup: true, Task.Traits.DividesData: true }) return job;
        string? path = DataChoice.NamesData(job.Spec) ? job.Spec.Workload : job.Spec.Text;
        if (path is null) return job;
        // The launcher within skein train has already read all data for its one host.
        if (!LauncherEnvironment.HasRank() || Environment.GetEnvironmentVariable(JobSpec.Variable) is not null) return job;
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (place is not { StoreHostedByLauncher: true, RedisStore: null }) return job;

        ValidatedJob together = JobResolver.Regroup(job, Formed);
        string? objection = together.Strategy.WhyUndivided ?? FindObjection(job.Spec, path);
        string? obstacle = await ReadingVote.FindObstacleAsync(place, objection);
        return obstacle is null ? together : JobResolver.Regroup(job, new(obstacle));
    }

    private static string? FindObjection(JobSpec spec, string path)
    {
        if (spec.Folds is not null || spec.Refit) return "--folds and --refit need workers that synchronize: use --strategy ddp";
        try
        {
            return IsWorthDividing(path) ? null : $"its files have less than {MinMebibytes} MiB";
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException || Usage.IsBadDataOrArgument(error))
        {
            // The task's reader explains the error, if it concerns a file that the task needs.
            return $"its size is unknown: {error.Message}";
        }
    }

    private static bool IsWorthDividing(string path)
    {
        long bytes = 0;
        foreach (long length in ImageSet.Expand(path).SelectMany(static part => new FileListing(part).ListLengths()))
        {
            bytes += length;
            if (bytes >= MinMebibytes << 20) return true;
        }

        return false;
    }
}
