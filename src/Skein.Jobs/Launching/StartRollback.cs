using System.ComponentModel;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Hosting;
using Skein.Training.Checkpointing;

namespace Skein.Jobs;

/// <summary>
/// Restores a run directory if workers refuse a job. Workers write no result before their first step, but logs and flight recorders must
/// exist earlier, so the previous run's are set aside until this is disposed. Renaming keeps their content and times.
/// </summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class StartRollback : IDisposable
{
    private const string AsideName = ".previous-launch", Earlier = ".earlier";

    // A change to any of these means that training has begun.
    private static readonly string[] Progress = [RunFiles.Job, RunFiles.Configuration, RunFiles.Metrics, RunFiles.Membership];

    private readonly string directory, aside;
    private readonly HashSet<string> before;
    private readonly DateTime[] written;
    private readonly List<string> missing = [];

    /// <summary>Records the state of a run directory before a job starts.</summary>
    /// <param name="directory">The run directory; null creates a new one under <c>runs</c>.</param>
    /// <param name="name">The name for a new directory.</param>
    /// <param name="ranks">The number of ranks whose logs and flight recorders the job will replace; 0 for none.</param>
    /// <param name="checkpoints">The checkpoints' folder, if it is not in the run directory.</param>
    /// <exception cref="LaunchException">Another job is using the directory, or it is not writable.</exception>
    public StartRollback(string? directory, string name, int ranks, string? checkpoints = null)
    {
        NoteMissing(checkpoints);
        NoteMissing(directory ?? "runs");
        RunDirectory = directory ?? RunWriter.CreateDefaultDirectory(name);
        this.directory = Path.TrimEndingDirectorySeparator(Path.GetFullPath(RunDirectory));
        if (directory is null) missing.Add(this.directory);
        NoteMissing(Path.Combine(this.directory, RunFiles.CheckpointFolder));
        aside = Path.Combine(this.directory, AsideName);
        before = directory is not null && Directory.Exists(directory) ? [.. Directory.GetFiles(this.directory)] : [];
        written = WriteTimes();
        if (before.Count == 0) return;

        using RunDirectoryLock held = RunDirectoryLock.Take(RunDirectory);
        // Left by a launcher that was killed.
        Dispose();
        foreach (string path in before.Where(path => ranks > 0 && IsReplaced(path, ranks)))
        {
            Directory.CreateDirectory(aside);
            File.Move(path, Path.Combine(aside, Path.GetFileName(path)));
        }
    }

    /// <summary>The run directory, as it was given or created.</summary>
    public string RunDirectory { get; }

    /// <summary>Launches the job, and restores the directory if the launcher itself refuses it.</summary>
    public async Task<LaunchOutcome> LaunchAsync(LaunchOptions launch, CancellationToken cancellationToken)
    {
        try
        {
            return await Launcher.RunAsync(launch, cancellationToken);
        }
        catch
        {
            TryRestore();
            throw;
        }
    }

    /// <summary>Restores the directory if a worker has refused the job. One that crashed without a message keeps its log.</summary>
    /// <returns>Whether the directory was restored.</returns>
    public bool RestoreIfRefused(LaunchOutcome outcome) =>
        outcome is { ExitCode: ExitCodes.Failed or ExitCodes.BadUsage, FailedRank: { } rank }
        && Messages.LastIn(outcome.LastLines[rank]) is not null && TryRestore();

    /// <summary>Undoes the job's changes, unless it has begun to train. Call it once all its processes have ended.</summary>
    /// <returns>False if the job had begun, or another one has taken the directory.</returns>
    internal bool TryRestore()
    {
        if (!WriteTimes().SequenceEqual(written)) return false;
        try
        {
            if (Directory.Exists(directory)) RestoreFiles();
            foreach (string folder in missing.Where(Directory.Exists).OrderByDescending(static path => path.Length)) Prune(folder);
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
        if (Directory.Exists(aside)) Directory.Delete(aside, recursive: true);
    }

    internal static StartRollback For(TrainOptions options, string? directory, int ranks) =>
        new(directory, options.Workload.Name, ranks, (options.Checkpoints.Storage as FolderStorage)?.Name);

    private void RestoreFiles()
    {
        using RunDirectoryLock held = RunDirectoryLock.Take(directory);
        foreach (string path in before.Where(static path => !File.Exists(path) && File.Exists(path + Earlier)))
        {
            if (!File.Exists(Path.Combine(aside, Path.GetFileName(path)))) File.Move(path + Earlier, path);
        }

        foreach (string path in Directory.GetFiles(directory).Except(before).Where(static path => IsOfLaunch(path) || IsMarker(path)))
        {
            File.Delete(path);
        }

        foreach (string path in Directory.Exists(aside) ? Directory.GetFiles(aside) : [])
        {
            File.Move(path, Path.Combine(directory, Path.GetFileName(path)), overwrite: true);
        }

        Dispose();
    }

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

    private static bool IsMarker(string path) => Path.GetFileName(path) is RunFiles.Lock or StoredFormat.MarkerName;

    private static int? RankOf(string path) =>
        Path.GetFileName(path).Split(['-', '.'], 3) is ["rank", var number, _] && int.TryParse(number, out int rank) ? rank : null;

    /// <summary>Deletes a folder that the job created, if it holds nothing but a lock or a format marker.</summary>
    private static void Prune(string folder)
    {
        string[] entries = Directory.GetFileSystemEntries(folder);
        if (entries.All(static path => IsMarker(path) || Path.GetFileName(path).EndsWith("lock", StringComparison.Ordinal)))
        {
            foreach (string path in entries) File.Delete(path);
            Directory.Delete(folder);
        }
    }

    private void NoteMissing(string? folder)
    {
        folder = folder is null ? null : Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder));
        for (; folder is not null && !Path.Exists(folder) && !missing.Contains(folder); folder = Path.GetDirectoryName(folder))
        {
            missing.Add(folder);
        }
    }

    private DateTime[] WriteTimes() => [.. Progress.Select(name => File.GetLastWriteTimeUtc(Path.Combine(directory, name)))];
}
