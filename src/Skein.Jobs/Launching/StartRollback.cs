using Skein.Core;
using Skein.Core.Platform;
using Skein.Hosting.Launching;

namespace Skein.Jobs.Launching;

/// <summary>
/// Restores a run directory if workers refuse a job. Workers write no result before their first step, but logs and flight recorders must
/// exist earlier, so the previous run's are set aside until this is disposed. Renaming keeps their content and times. A resumed job
/// appends to the logs instead, so those are cut back.
/// On several nodes, which may share the directory, each launcher restores the files of its own ranks, and node 0 all others too.
/// </summary>
internal sealed class StartRollback : IDisposable
{
    internal const string AsideName = ".previous-launch";

    private const string Earlier = ".earlier";

    // A change to any of these means that training has begun.
    private static readonly string[] Progress =
        [RunFiles.Job, RunFiles.Configuration, RunFiles.Metrics, RunFiles.Membership, RunFiles.Status];

    private readonly string directory, aside;
    private readonly HashSet<string> before;
    private readonly DateTime[] written;
    private readonly NewFolders created;
    private readonly LaunchOptions? node;
    private readonly bool resumes;
    private readonly Dictionary<string, (long Length, DateTime Written)> continued = [];
    private bool hasStarted;

    /// <summary>Records the state of a launch's run directory, on any node.</summary>
    /// <exception cref="LaunchException">Another job is using the directory, or it is not writable.</exception>
    public StartRollback(LaunchOptions launch)
        : this(
            launch.RunDirectory, "launch", launch.Nodes * launch.ProcessesPerNode, null, launch.Nodes > 1 ? launch : null, launch.Resumes)
    { }

    private StartRollback(string? directory, string name, int ranks, string? checkpoints, LaunchOptions? node, bool resumes)
    {
        this.resumes = resumes;
        this.node = node;
        created = new(checkpoints, directory ?? RunWriter.DefaultParent);
        RunDirectory = directory ?? RunWriter.CreateDefaultDirectory(name);
        this.directory = Path.TrimEndingDirectorySeparator(Path.GetFullPath(RunDirectory));
        if (directory is null) created.Add(this.directory);
        created.AddIfMissing(Path.Combine(this.directory, RunFiles.CheckpointFolder));
        aside = Path.Combine(this.directory, IsFirstNode ? AsideName : $"{AsideName}-{node!.NodeRank}");
        before = directory is not null && Directory.Exists(directory) ? [.. Directory.GetFiles(this.directory)] : [];
        written = WriteTimes();
        if (before.Count == 0 || !IsFirstNode) return;

        using RunDirectoryLock held = RunDirectoryLock.Take(RunDirectory);
        // Left by a launcher that was killed.
        Dispose();
        SetAside(path => ranks > 0 && IsReplaced(path, ranks) && (node is null || !(RankOf(path) < ranks)));
    }

    /// <summary>The run directory, as it was given or created.</summary>
    public string RunDirectory { get; }

    private bool IsFirstNode => node is null or { NodeRank: 0 };

    /// <summary>Launches the job, and restores the directory if the launcher itself refuses it.</summary>
    public async Task<LaunchOutcome> LaunchAsync(LaunchOptions launch, CancellationToken cancellationToken)
    {
        try
        {
            // Only the rendezvous shows that the files are not those of a running job, or of this one before the node was restarted.
            return await LaunchStatus.LaunchAsync(node is null ? launch : launch with { RankStarting = SetAsideRank }, cancellationToken);
        }
        catch
        {
            TryRestore();
            throw;
        }
    }

    /// <summary>Restores the directory if a worker has refused the job. One that crashed without a message keeps its log.</summary>
    /// <returns>Whether the directory was restored.</returns>
    public bool RestoreIfRefused(LaunchOutcome outcome) => outcome.ExitCode is ExitCodes.Failed or ExitCodes.BadUsage
        && (outcome.FailedRank is { } rank && outcome.Events.TryGetValue(rank, out WorkerEvents? events)
            ? events.Has(WorkerEventKind.Error)
            : node is not null)
        && TryRestore();

    /// <summary>Undoes the job's changes, unless it has begun to train. Call it once all its processes have ended.</summary>
    /// <returns>False if the job had begun, or another one has taken the directory.</returns>
    internal bool TryRestore()
    {
        if (!WriteTimes().SequenceEqual(written) || !(IsFirstNode || hasStarted)) return false;
        try
        {
            if (Directory.Exists(directory)) RestoreFiles();
            created.TryPrune();
            return true;
        }
        catch (Exception error) when (error is LaunchException or IOException or UnauthorizedAccessException)
        {
            // The refusal is the error to report.
            return false;
        }
    }

    /// <summary>Deletes the previous run's files that are still set aside.</summary>
    public void Dispose()
    {
        if (Directory.Exists(aside)) SystemFiles.Current.DiscardDirectory(aside);
    }

    internal static StartRollback For(ValidatedJob options, string? directory, int ranks) => new(
        directory, options.Task.Name, ranks, (options.Checkpoints.Storage as FolderStorage)?.Name, node: null,
        options.Checkpoints.Continues(options.RunDirectory));

    private void SetAsideRank(int rank)
    {
        if (!hasStarted && !IsFirstNode) Dispose();
        hasStarted = true;
        SetAside(path => RankOf(path) == rank && IsOfLaunch(path) && File.Exists(path));
    }

    private void SetAside(Func<string, bool> selects)
    {
        foreach (string path in before.Where(selects))
        {
            if (resumes && RunFiles.IsProcessOutput(path))
            {
                continued.TryAdd(path, (new FileInfo(path).Length, File.GetLastWriteTimeUtc(path)));
                continue;
            }

            Directory.CreateDirectory(aside);
            SystemFiles.Current.Replace(path, Path.Combine(aside, Path.GetFileName(path)));
        }
    }

    private void RestoreFiles()
    {
        using RunDirectoryLock? held = IsFirstNode ? RunDirectoryLock.Take(directory) : null;
        foreach (string path in before.Where(path => Owns(path) && !File.Exists(path) && File.Exists(path + Earlier)))
        {
            if (!File.Exists(Path.Combine(aside, Path.GetFileName(path)))) SystemFiles.Current.Replace(path + Earlier, path);
        }

        foreach (string path in Directory.GetFiles(directory).Except(before).Where(Owns))
        {
            if (IsOfLaunch(path) || NewFolders.IsMarker(path)) File.Delete(path);
        }

        foreach (string path in Directory.Exists(aside) ? Directory.GetFiles(aside) : [])
        {
            SystemFiles.Current.Replace(path, Path.Combine(directory, Path.GetFileName(path)));
        }

        foreach ((string path, (long length, DateTime time)) in continued)
        {
            using (FileStream log = File.OpenWrite(path)) log.SetLength(length);
            File.SetLastWriteTimeUtc(path, time);
        }

        Dispose();
    }

    private bool Owns(string path) => node is not null && RankOf(path) / node.ProcessesPerNode is { } owner && owner < node.Nodes
        ? owner == node.NodeRank
        : IsFirstNode;

    // The launcher renames the metrics and recorders of ranks that this job lacks, over any that it renamed before.
    private bool IsReplaced(string path, int ranks) => path.EndsWith(Earlier, StringComparison.Ordinal)
        ? before.Contains(path[..^Earlier.Length]) && IsRenamed(path[..^Earlier.Length], ranks)
        : IsOfLaunch(path) && !IsRenamed(path, ranks);

    private static bool IsRenamed(string path, int ranks) =>
        RankOf(path) is { } rank && rank >= ranks && (Path.GetFileName(path) == RunFiles.RankRecorder(rank)
            || Path.GetFileName(path) == RunFiles.RankMetrics(rank));

    private static bool IsOfLaunch(string path)
    {
        string name = Path.GetFileName(path);
        return RankOf(path) is { } rank
            ? name == RunFiles.RankLog(rank) || name == RunFiles.RankRecorder(rank) || name == RunFiles.RankTrace(rank)
                || name == RunFiles.RankStacks(rank)
            : name is RunFiles.Trace or RunFiles.Faults || name.Split('-', '.') is ["server", _, "log"];
    }

    private static int? RankOf(string path) =>
        Path.GetFileName(path).Split(['-', '.'], 3) is ["rank", var number, _] && int.TryParse(number, out int rank) ? rank : null;

    // A node that does not share node 0's directory sees only the metrics of its own ranks.
    private DateTime[] WriteTimes() =>
    [
        .. Progress.Concat(IsFirstNode ? [] : [RunFiles.RankMetrics(node!.NodeRank * node.ProcessesPerNode)])
            .Select(name => File.GetLastWriteTimeUtc(Path.Combine(directory, name))),
    ];
}
