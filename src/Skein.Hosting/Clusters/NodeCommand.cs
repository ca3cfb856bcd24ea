using System.Globalization;

namespace Skein.Hosting.Clusters;

/// <summary>
/// A node's place in its job. The texts go into the command line unescaped, so they may be expressions that the engine expands, such as
/// <c>$(JOB_COMPLETION_INDEX)</c>.
/// </summary>
/// <param name="NodeRank">The node's index, from 0.</param>
/// <param name="Rendezvous">Node 0's <c>HOST:PORT</c>.</param>
public sealed record NodePlace(string NodeRank, string Rendezvous)
{
    /// <summary>The number of nodes, if the engine decides it; null for <see cref="ClusterJob.Nodes"/>.</summary>
    public string? Nodes { get; init; }
}

/// <summary>Builds the <c>skein launch</c> command and the environment that every back end runs on each node.</summary>
public static class NodeCommand
{
    /// <summary>Returns the launcher's command line, starting with its program.</summary>
    /// <param name="job">The job.</param>
    /// <param name="place">The node.</param>
    /// <param name="isRestart">
    /// Whether to resume from the latest checkpoint, if there is one. An engine that has one command for all attempts passes true.
    /// </param>
    /// <param name="escape">Makes a word literal for the engine; null leaves words unchanged.</param>
    public static IReadOnlyList<string> Build(ClusterJob job, NodePlace place, bool isRestart, Func<string, string>? escape = null)
    {
        ArgumentNullException.ThrowIfNull(job);
        ArgumentNullException.ThrowIfNull(place);
        escape ??= static word => word;
        var train = TrainArguments.Of(job);
        string? directory = RunDirectoryOf(job);
        bool resumes = (isRestart || job.Resume) && directory is not null;

        List<string> options = ["-n", Text(job.WorkersPerNode), "--grace", Text(GraceOf(job).TotalSeconds), .. job.LaunchOptions];
        if (directory is not null) options.AddRange("--run-dir", directory);
        if (ElasticOf(job) is { } size) options.AddRange("--elastic", size);

        List<string> program = [.. job.Program == "skein" ? job.Launcher : [job.Program], .. job.Arguments];
        if (train is not null)
        {
            // skein train has its own checkpoint options, so it ignores the launcher's.
            options.AddRange("--show", "rank-0");
            if (directory is not null && !train.Has("--run-dir")) program.AddRange("--run-dir", directory);
            if (job.CheckpointEvery is { } every && !train.Has("--checkpoint-every")) program.AddRange("--checkpoint-every", Text(every));
            if (resumes && !train.Has("--resume")) program.Add("--resume");
            if (job.Grace != ClusterJob.DefaultGrace && !train.Has("--grace")) program.AddRange("--grace", Text(job.Grace.TotalSeconds));
            options.AddRange(train.ForLauncher());
        }
        else if (directory is not null)
        {
            if (job.CheckpointEvery is { } every) options.AddRange("--checkpoint-every", Text(every));
            // Any checkpoint option makes the program's Trainer save on SIGTERM.
            options.Add(resumes ? "--resume" : "--checkpoint-on-exit");
        }

        return
        [
            .. job.Launcher.Select(escape), "launch", "--nodes", place.Nodes ?? Text(job.Nodes), "--node-rank", place.NodeRank,
            "--rendezvous", place.Rendezvous, .. options.Select(escape), "--", .. program.Select(escape),
        ];
    }

    /// <summary>Returns the launcher's variables, without the secret. Encryption is on unless the job turns it off.</summary>
    public static IReadOnlyDictionary<string, string> Environment(ClusterJob job)
    {
        ArgumentNullException.ThrowIfNull(job);
        var variables = new SortedDictionary<string, string>(StringComparer.Ordinal) { ["SKEIN_ENCRYPTION"] = "on" };
        foreach (var (name, value) in job.Environment) variables[name] = value;
        return variables;
    }

    /// <summary>Returns the job's run directory, or else the <c>--run-dir</c> of its <c>skein train</c>; null if it has none.</summary>
    public static string? RunDirectoryOf(ClusterJob job)
    {
        ArgumentNullException.ThrowIfNull(job);
        return job.RunDirectory ?? TrainArguments.Of(job)?.Value("--run-dir");
    }

    /// <summary>Returns the arguments after <c>skein</c>, <c>dotnet skein</c> or its assembly; null for another program.</summary>
    public static IReadOnlyList<string>? SkeinArgumentsOf(ClusterJob job)
    {
        ArgumentNullException.ThrowIfNull(job);
        if (IsSkein(job.Program)) return job.Arguments;
        bool isHosted = Path.GetFileName(job.Program) == "dotnet" && job.Arguments is [var first, ..] && IsSkein(first);
        return isHosted ? [.. job.Arguments.Skip(1)] : null;

        static bool IsSkein(string path) => Path.GetFileName(path) is "skein" or "Skein.Cli" or "Skein.Cli.dll";
    }

    internal static TimeSpan GraceOf(ClusterJob job) =>
        double.TryParse(TrainArguments.Of(job)?.Value("--grace"), CultureInfo.InvariantCulture, out double seconds)
        && seconds is > 0 and < 1e6
            ? TimeSpan.FromSeconds(seconds)
            : job.Grace;

    internal static string? ElasticOf(ClusterJob job) => job.Elastic?.ToString() ?? TrainArguments.Of(job)?.Value("--elastic");

    internal static void Validate(ClusterJob job)
    {
        long workers = (long)job.Nodes * job.WorkersPerNode;
        string product = $"--nodes {job.Nodes} times -n {job.WorkersPerNode} is {workers} workers";
        ClusterJob.Require(
            job.Elastic is not { } size || (workers >= size.Least && workers <= size.Most),
            $"--elastic is {job.Elastic}, but {product}: the job must start within that range");
        string? directory = RunDirectoryOf(job);
        ClusterJob.Require(directory is not "", "--run-dir is empty");
        ClusterJob.Require(
            directory is not null || job is { Resume: false, CheckpointEvery: null },
            $"{(job.Resume ? "--resume" : "--checkpoint-every")} needs --run-dir DIR, where the checkpoints are kept");
        if (TrainArguments.Of(job) is not { } train) return;
        ClusterJob.Require(
            train.Value("--run-dir") is not { } own || own == directory,
            $"the job's --run-dir is {directory}, but that of skein train is {train.Value("--run-dir")}: give only one");
        ClusterJob.Require(
            train.Value("--workers") is not { } asked || asked == Text(workers),
            $"skein train has --workers {train.Value("--workers")}, but {product}: remove --workers");
        ClusterJob.Require(
            train.Value("--strategy") != "parameter-server" || train.Has("--coordinator")
            || job.LaunchOptions.Any(static option => option.StartsWith("--servers", StringComparison.Ordinal)),
            "the launchers start the parameter servers: pass their options to them, as in --launch=--servers=2 "
            + "--launch=--server-optimizer=adam");
    }

    private static string Text(double number) => number.ToString(CultureInfo.InvariantCulture);
}
