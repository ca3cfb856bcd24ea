using Skein.Collectives.Chaos;
using Skein.Collectives.Files;
using Skein.Hosting.Observability;

namespace Skein.Hosting;

/// <summary>
/// An exclusive lock that stops two jobs from using the same run directory. The operating system releases it when the process exits or
/// crashes; a leftover lock file is harmless.
/// </summary>
public sealed class RunDirectoryLock : IDisposable
{
    private const string FileName = "run.lock";

    private readonly FileStream file;

    private RunDirectoryLock(FileStream file) => this.file = file;

    /// <summary>Locks a run directory for this job, creating the directory if necessary.</summary>
    /// <exception cref="LaunchException">A job that still runs has it, or it cannot be written to.</exception>
    /// <exception cref="InvalidDataException">A newer version of Skein wrote it.</exception>
    public static RunDirectoryLock Take(string directory)
    {
        ArgumentException.ThrowIfNullOrEmpty(directory);
        LocalPath.Checked(directory);
        try
        {
            StoredFormat.RunDirectory.CheckFolder(directory);
            Directory.CreateDirectory(directory);
            StoredFormat.RunDirectory.MarkFolder(directory);
            string path = Path.Combine(directory, FileName);
            return new RunDirectoryLock(new FileStream(path, FileMode.OpenOrCreate, FileAccess.ReadWrite, FileShare.None));
        }
        catch (IOException) when (File.Exists(Path.Combine(directory, FileName)))
        {
            throw new LaunchException(
                $"the run directory {directory} is in use by a running job: choose another --run-dir, or wait until that job ends");
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new LaunchException($"the run directory {directory} cannot be written to ({error.Message}): choose another --run-dir");
        }
    }

    /// <summary>Creates a run directory and claims it atomically. Returns false if another process has already claimed it.</summary>
    /// <returns>False when another process has made it first.</returns>
    public static bool TryMake(string directory)
    {
        ArgumentException.ThrowIfNullOrEmpty(directory);
        LocalPath.Checked(directory);
        try
        {
            Directory.CreateDirectory(directory);
            new FileStream(Path.Combine(directory, FileName), FileMode.CreateNew).Dispose();
            return true;
        }
        catch (IOException) when (File.Exists(Path.Combine(directory, FileName)))
        {
            return false;
        }
    }

    /// <summary>
    /// Returns whether the launcher that started this process already holds the lock on this run directory for its workers.
    /// </summary>
    public static bool IsKeptByLauncher(string directory) =>
        Environment.GetEnvironmentVariable(Sweeper.Mark) is not null
        && Environment.GetEnvironmentVariable("SKEIN_RUN_DIR") == Path.GetFullPath(directory);

    /// <summary>
    /// Appends <c>.earlier</c> to the names of metrics and flight-recorder files left by ranks that are not in this job, so that they are
    /// not mistaken for this job's files.
    /// </summary>
    /// <param name="directory">The folder, which this job has taken.</param>
    /// <param name="ranks">Those of this job, which may be writing already, and whose files stay.</param>
    public static void ForgetOthers(string directory, IEnumerable<int> ranks)
    {
        HashSet<int> own = [.. ranks];
        foreach (string path in Directory.GetFiles(directory, "rank-*"))
        {
            if (Path.GetFileName(path).Split(['-', '.'], 3) is not [_, var number, "metrics.jsonl" or "recorder"]) continue;
            if (!int.TryParse(number, out int rank) || own.Contains(rank)) continue;
            try
            {
                File.Move(path, $"{path}.earlier", overwrite: true);
            }
            catch (FileNotFoundException)
            {
                // Another node's launcher has been faster.
            }
        }
    }

    /// <summary>Deletes what the launcher of an earlier job has left: it may have had more ranks.</summary>
    /// <param name="logs">Whether no other node's launcher may be writing logs already.</param>
    /// <param name="ranks">The number of this job's.</param>
    internal void Clear(bool logs, int ranks)
    {
        string directory = Path.GetDirectoryName(file.Name)!;
        ForgetOthers(directory, Enumerable.Range(0, ranks));
        string[] ofRanks =
            logs ? ["rank-*.log", "rank-*.recorder", "server-*.log", "rank-*.trace", "rank-*.stacks", ChromeTrace.FileName] : [];
        foreach (string pattern in (string[])[FaultPlan.LogName, .. ofRanks])
        {
            foreach (string log in Directory.EnumerateFiles(directory, pattern)) File.Delete(log);
        }
    }

    /// <inheritdoc/>
    public void Dispose() => file.Dispose();
}
