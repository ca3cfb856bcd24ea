using Skein.Hosting.Clusters;
using Skein.Jobs.RemoteRuns;

namespace Skein.Jobs;

/// <summary>Turns a <see cref="JobSpec"/>, or a program on this machine, into a job for a cluster.</summary>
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
            "the launchers start the parameter servers: pass their options to them, before the --, as in --servers 2 "
            + "--server-optimizer adam");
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

    /// <summary>
    /// Returns a job whose program a <c>KubernetesBackend</c> uploads to the run directory, from which each pod fetches it. The job is
    /// unchanged unless its run directory is in a bucket, and it runs a .NET program that exists on this machine.
    /// </summary>
    /// <remarks>
    /// The program's whole folder is uploaded, without hidden files and the LibTorch for CPUs that Skein's image has. Unless
    /// <see cref="ClusterJob.Resume"/> is set, the submission is refused if another build or other arguments have left checkpoints there.
    /// </remarks>
    /// <param name="job">The job, with a command such as <c>dotnet publish/Train.dll</c>.</param>
    /// <exception cref="ClusterException">The program was published for another system, or its folder has too many files.</exception>
    public static ClusterJob WithLocalProgram(this ClusterJob job)
    {
        ArgumentNullException.ThrowIfNull(job);
        string[] command = [job.Program, .. job.Arguments];
        int entry = ProgramFolder.FindEntry(command);
        if (NodeCommand.SkeinArgumentsOf(job) is not null) return job;
        if (!ProgramFolder.IsProgram(command[entry]))
        {
            bool isAssembly = command[entry].EndsWith(".dll", StringComparison.Ordinal);
            if (isAssembly) Messages.Inform($"{command[entry]} is no program on this machine, so the image or a volume must have it");
            return job;
        }

        if (RunUrl.Of(job.RunDirectory) is not { } url)
        {
            Messages.Inform($"the image or a volume must have {command[entry]}: Skein uploads a program only to a --run-dir in a bucket");
            return job;
        }

        var folder = ProgramFolder.Read(command[entry]);
        ClusterJob.Require(
            !folder.LacksLinuxBinding,
            $"{command[entry]} lacks TorchSharp's library for Linux: publish it with dotnet publish -r linux-x64");
        command[entry] = command[entry].Replace(Path.DirectorySeparatorChar, '/');
        return job with { Program = entry == 0 ? command[0] : "dotnet", Arguments = command[1..], Shipment = new(folder.Id, Upload) };

        void Upload(CancellationToken cancellationToken)
        {
            string? endpoint = FindEndpoint(job);
            CheckpointStorage run = CheckpointLocation.Open(url, endpoint);
            string checkpoints = $"{url.TrimEnd('/')}/{RunFiles.CheckpointFolder}";
            string[] submitted = [folder.Id, .. command[(entry + 1)..]];
            SubmittedCommand.Record(run, job.Resume ? null : CheckpointLocation.Open(checkpoints, endpoint), submitted);
            Messages.Inform($"uploading the folder of {command[entry]} to {run.Name}");
            folder.Upload(run, cancellationToken);
        }
    }

    // The pods may reach the service at another address than this machine does, so this machine's variables come before theirs.
    private static string? FindEndpoint(ClusterJob job)
    {
        string[] names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
        string?[] variables =
            [.. names.Select(Environment.GetEnvironmentVariable), .. names.Select(name => job.Environment.GetValueOrDefault(name))];
        return NodeCommand.FindValue(job.LaunchOptions, "--s3-endpoint") ?? variables.FirstOrDefault(static value => value is [_, ..]);
    }

    private static IReadOnlyDictionary<string, string> AddStoredValues(IReadOnlyDictionary<string, string> variables, JobSpec spec)
    {
        JobSpec stored = spec.Without(JobOption.Flags);
        if (!JobOption.All.Any(stored.Has)) return variables;
        return new Dictionary<string, string>(variables) { [JobSpec.StoredVariable] = stored.ToJson().ReplaceLineEndings("") };
    }
}
