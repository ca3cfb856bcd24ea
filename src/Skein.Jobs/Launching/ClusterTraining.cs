using Skein.Hosting.Clusters;

namespace Skein.Jobs;

/// <summary>Turns a <see cref="JobSpec"/> into a job for a cluster.</summary>
public static class ClusterTraining
{
    /// <summary>
    /// Returns the job that trains a specification. All options go into its arguments, and a run's stored values into its environment,
    /// so the nodes need no file. The back end receives the run directory, checkpoint settings, grace period and elastic range.
    /// </summary>
    /// <param name="job">The nodes, and the program <c>skein</c> with the argument <c>train</c>.</param>
    /// <param name="spec">The training options. Where one is not set, the job's property of the same name applies.</param>
    /// <exception cref="ClusterException">The specification does not fit the job's nodes.</exception>
    /// <exception cref="UsageException">The strategy is unknown, or the grace period is out of range.</exception>
    public static ClusterJob WithTraining(this ClusterJob job, JobSpec spec)
    {
        ArgumentNullException.ThrowIfNull(job);
        ArgumentNullException.ThrowIfNull(spec);
        long workers = (long)job.Nodes * job.WorkersPerNode;
        ClusterJob.Require(
            (spec.Workers ?? workers) == workers,
            $"skein train has --workers {spec.Workers}, but --nodes {job.Nodes} times -n {job.WorkersPerNode} is {workers} workers: "
            + "remove --workers");
        ClusterJob.Require(
            spec.Strategy != "parameter-server" || spec.Coordinator is not null || LauncherHas("--servers"),
            "the launchers start the parameter servers: pass their options to them, as in --launch=--servers=2 "
            + "--launch=--server-optimizer=adam");
        spec = spec with
        {
            RunDirectory = spec.RunDirectory ?? job.RunDirectory,
            CheckpointEvery = spec.CheckpointEvery ?? job.CheckpointEvery,
            Grace = spec.Grace ?? (job.Grace == ClusterJob.DefaultGrace ? null : job.Grace.TotalSeconds),
        };
        string[][] forLauncher =
        [
            ["--show", "rank-0"], spec.Gossip == "push" ? ["--tolerate-losses"] : [],
            .. NodeCommand.WatchOptions.Append("--restarts").Select(name => JobOption.Get(name).ToArguments(spec).ToArray()),
        ];
        JobSpec flags = spec with { Workload = null, Resume = false };
        bool saves = JobOption.Get("--resume").AppliesTo(spec.Strategy ?? "ddp");
        return job with
        {
            Arguments =
            [
                .. job.Arguments, .. spec.Workload is { } data ? [data] : (string[])[],
                .. JobOption.Flags.SelectMany(option => option.ToArguments(flags)),
            ],
            Environment = AddStoredValues(job.Environment, spec),
            RunDirectory = spec.RunDirectory,
            CheckpointEvery = spec.CheckpointEvery is { } every ? int.CreateSaturating(every) : null,
            Resume = job.Resume || spec.Resume,
            Grace = TimeSpan.FromSeconds(Math.Max(1, LaunchSettings.ReadGrace(spec).TotalSeconds)),
            Elastic = spec.Elastic is null ? job.Elastic : LaunchSettings.ReadElastic(spec, started: null),
            Preemptible = job.Preemptible || spec.Preemptible,
            LaunchOptions = [.. job.LaunchOptions, .. forLauncher.Where(IsNew).SelectMany(static words => words)],
            Resolution = new(IsTraining: true, CanResume: saves && (spec.RunDirectory ?? spec.CheckpointDirectory) is not null),
        };

        bool IsNew(string[] words) => words is [var name, ..] && !LauncherHas(name);

        bool LauncherHas(string name) => job.LaunchOptions.Any(option => option.Split('=')[0] == name);
    }

    private static IReadOnlyDictionary<string, string> AddStoredValues(IReadOnlyDictionary<string, string> variables, JobSpec spec)
    {
        JobSpec stored = spec.Without(JobOption.Flags);
        if (!JobOption.All.Any(stored.Has)) return variables;
        return new Dictionary<string, string>(variables) { [JobSpec.StoredVariable] = stored.ToJson().ReplaceLineEndings("") };
    }
}
