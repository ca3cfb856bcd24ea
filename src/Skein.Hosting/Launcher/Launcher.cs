using System.Security.Cryptography;
using System.Text.RegularExpressions;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Chaos;
using Skein.Collectives.Files;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Core.Runs;
using Skein.Hosting.Observability;
using Skein.Hosting.ParameterServers;

namespace Skein.Hosting;

/// <summary>
/// Starts the processes of a job on this node and watches over them until all have ended. While it runs it handles
/// this process's SIGINT, SIGTERM, SIGHUP and SIGQUIT, and passes them on to the workers.
/// </summary>
public static partial class Launcher
{
    /// <summary>
    /// Runs the job to its end. When a rank fails, or the launcher is interrupted, every process of the job is ended
    /// within five seconds, or after <see cref="LaunchOptions.Grace"/> if it is saving. None is left behind, even when the launcher itself
    /// is killed.
    /// </summary>
    /// <param name="options">What to launch.</param>
    /// <param name="cancellationToken">Ends the job as SIGTERM does.</param>
    /// <exception cref="ArgumentOutOfRangeException">A number in <paramref name="options"/> is out of its range.</exception>
    /// <exception cref="ArgumentException">The advertised host is malformed, or the node needs more ports than it is given.</exception>
    /// <exception cref="FormatException"><c>SKEIN_PORTS</c> is malformed.</exception>
    /// <exception cref="LaunchException">The job could not be started.</exception>
    public static async Task<LaunchOutcome> RunAsync(LaunchOptions options, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(options);
        Check(options);
        options = NodePorts.Resolve(options) with { Program = ProgramPath.Find(options.Program) };
        string jobId = JobId();
        // Nodes may share the folder, with logs of their own.
        using RunWriter? run = options is { RunDirectory: { } directory, NodeRank: 0 } ? new RunWriter(directory) : null;
        if (run is not null) RunDirectoryLock.CheckAvailable(options.RunDirectory!);

        using var interruption = new Interruption(cancellationToken);
        return await (options.WaitForNodes is null ? Attempt() : NodeReplacement.RepeatAsync(options, interruption, Attempt))
            .ConfigureAwait(false);

        Task<LaunchOutcome> Attempt()
        {
            Task<LaunchOutcome> attempt = AttemptAsync(options, jobId, run, interruption);
            options = options with { Resumes = true };
            return attempt;
        }
    }

    private static async Task<LaunchOutcome> AttemptAsync(LaunchOptions options, string jobId, RunWriter? run, Interruption interruption)
    {
        string? stopFile = options.Preemptible ? Path.Combine(Path.GetTempPath(), $"skein-stop-{Guid.NewGuid():N}") : null;
        using var workers = new WorkerGroup(options.Clock) { StopFile = stopFile };
        try
        {
            var outcome = await RunAsync(options, jobId, run, workers, interruption).ConfigureAwait(false);
            await workers.DrainAsync().ConfigureAwait(false);
            if (options.Trace is not null) MergeTraces(options);
            return outcome with { LastLines = workers.LastLines(), Events = workers.ReadEvents() };
        }
        catch (OperationCanceledException) when (interruption.First.IsCompleted)
        {
            return LaunchOutcome.Interrupted;
        }
    }

    private static async Task<LaunchOutcome> RunAsync(
        LaunchOptions options, string jobId, RunWriter? run, WorkerGroup workers, Interruption interruption)
    {
        var secret = options.Secret ?? JobSecret.Generate(LauncherEnvironment.ReadEncryption());
        var replacement = options is { WaitForNodes: not null, Nodes: > 1 } ? new NodeReplacement(options, interruption) : null;
        await using var nodes = await (replacement?.JoinAsync(secret, jobId)
            ?? NodeRendezvous.JoinAsync(options, secret, jobId, interruption.Token)).ConfigureAwait(false);
        options.Joined?.Invoke(nodes.JobId);
        if (replacement is not null && await replacement.GatherAsync(nodes).ConfigureAwait(false) is { } ended) return ended;
        interruption.QuitAsked = () => _ = workers.AskForDumpsAsync(nodes);
        interruption.SaveAsked = workers.AskToSave;
        await using var servers = options.Servers is { } launch
            ? await LaunchedServers.StartAsync(launch, options, nodes, secret, interruption.Token).ConfigureAwait(false)
            : null;
        if (servers is not null)
        {
            options = options with
            {
                Companions = [.. servers.Processes, .. options.Companions],
                Environment = new Dictionary<string, string>(options.Environment.Concat(servers.Variables)),
            };
        }

        // Only now, because a launch that is refused must change no file.
        run?.BeginLaunch(options.Nodes * options.ProcessesPerNode, logs: options.Nodes == 1, options.Resumes);
        var launchId = Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(16));
        await using var sweeper = Sweeper.Start(launchId);
        using var memoryKills = new MemoryKills(options.Counters.FindMemoryKillCounter());
        foreach (var companion in options.Companions)
        {
            var environment = WorkerEnvironment.CreateForCompanion(options, secret, nodes.JobId);
            environment[Sweeper.Mark] = launchId;
            Add(WorkerProcess.Start(companion, options, environment, memoryKills));
        }

        var first = options.NodeRank * options.ProcessesPerNode;
        options = options with { Faults = options.Faults?.FromNow() };
        for (var rank = first; rank < first + options.ProcessesPerNode; rank++)
        {
            Add(Start(rank, options.Elastic is null ? 0 : await nodes.CountStartAsync(rank).ConfigureAwait(false)));
        }

        await using var faults = new ProcessFaults(options, workers);
        await using var hangs = options.Hangs is null ? null : new HangWatch(options, workers.Processes, why => nodes.Fail(1, why));
        var outcome = await workers.WatchAsync(nodes, servers, options, Start, interruption).ConfigureAwait(false);
        if (replacement is not null) outcome = await replacement.JudgeAsync(nodes, outcome).ConfigureAwait(false);
        if (outcome.ExitCode is 0 or Signals.TryAgain) return outcome;
        return outcome with { EndsJob = await nodes.HasJobEndedAsync().ConfigureAwait(false) };

        void Add(WorkerProcess process)
        {
            workers.Add(process);
            servers?.Watch(process);
        }

        WorkerProcess Start(int rank, int restarts)
        {
            if (restarts == 0) options.RankStarting?.Invoke(rank);
            var environment = WorkerEnvironment.Create(options, rank - first, restarts, nodes.Endpoint, secret, nodes.JobId);
            environment[Sweeper.Mark] = launchId;
            if (workers.StopFile is { } stopFile) environment[StopPermit.Variable] = stopFile;
            int[]? cores = options.Placement?.Cores?[rank - first];
            using IDisposable? pinning = cores is null ? null : Core.Platform.SystemMemory.Current.PinThread(cores);
            return WorkerProcess.Start(rank, restarts, options, environment, memoryKills);
        }
    }

    private static void MergeTraces(LaunchOptions options)
    {
        try
        {
            ChromeTrace.Write(options.RunDirectory!);
        }
        catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
        {
            options.Logger.LogWarning("could not merge the ranks' traces: {Message}", error.Message);
        }
    }

    private static void Check(LaunchOptions options)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(options.ProcessesPerNode, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(options.Nodes, 1);
        ArgumentOutOfRangeException.ThrowIfNegative(options.NodeRank);
        ArgumentOutOfRangeException.ThrowIfNegative(options.Restarts);
        if (options.WaitForNodes is { } wait) ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(wait, TimeSpan.Zero);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(options.NodeRank, options.Nodes);
        ArgumentOutOfRangeException.ThrowIfNegative(options.RendezvousPort);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(options.RendezvousPort, 65535);
        if (options.RunDirectory is not null) LocalPath.Checked(options.RunDirectory);
        if (options is { Faults: not null, RunDirectory: null })
        {
            throw new LaunchException($"fault injection needs a run directory for its log, {FaultPlan.LogName}");
        }

        if (options is { Trace: not null, RunDirectory: null } or { Hangs: not null, RunDirectory: null })
        {
            throw new LaunchException("tracing and hang detection need a run directory for the ranks' recordings");
        }

        if (options is { Preemptible: true, Elastic: null }) throw new LaunchException(NodeDeparture.NeedsElastic);
        if (options.Nodes == 1) return;
        if (options.RendezvousHost is null || options.RendezvousPort == 0)
        {
            throw new LaunchException(
                $"a job of {options.Nodes} nodes needs --rendezvous HOST:PORT, the address at which node 0 is reached by the others");
        }

        if (options.Secret is null)
        {
            throw new LaunchException(
                $"a job of {options.Nodes} nodes needs the same secret on each: set SKEIN_JOB_SECRET, or SKEIN_JOB_SECRET_FILE, "
                + "to the output of: openssl rand -hex 32");
        }

        if (options.WaitForNodes is not null && IsSet("SKEIN_REDIS_STORE"))
        {
            throw new LaunchException(
                "--wait-for-nodes needs an empty store for each restart, which node 0 hosts: unset SKEIN_REDIS_STORE");
        }

        if (options.Elastic is not null && IsSet("SKEIN_REDIS_STORE") && !IsSet("SKEIN_JOB_ID"))
        {
            throw new LaunchException(
                $"an elastic job of {options.Nodes} nodes with a Redis store needs a name: set SKEIN_JOB_ID to the same on each node, and "
                + "to another one for each job");
        }

        static bool IsSet(string variable) => Environment.GetEnvironmentVariable(variable) is { Length: > 0 };
    }

    // The job's name goes into names of files and of keys, so one from outside is checked.
    private static string JobId()
    {
        if (Environment.GetEnvironmentVariable("SKEIN_JOB_ID") is not { Length: > 0 } given)
        {
            return Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(6));
        }

        return SafeName().IsMatch(given)
            ? given
            : throw new LaunchException($"SKEIN_JOB_ID is '{given}': use 1 to 64 letters, digits, dots, dashes or underscores");
    }

    [GeneratedRegex("^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    private static partial Regex SafeName();
}
