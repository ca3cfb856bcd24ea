using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Hosting;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>
/// Locks a run directory while a federated job may still be refused. An earlier run's results stay until <see cref="Begin"/>; without
/// that call, disposing the claim removes whatever it has created.
/// </summary>
internal sealed class RunClaim : IDisposable
{
    private readonly string name;
    private readonly List<string> files = [];
    private readonly List<string> folders = [];
    private RunDirectoryLock? held;

    private RunClaim(string? requested, string name)
    {
        this.name = name;
        requested ??= RunFiles.LauncherDirectory;
        bool isNew = string.IsNullOrEmpty(requested);
        for (string? folder = Path.GetFullPath(isNew ? "runs" : requested!); folder is not null && !Path.Exists(folder);)
        {
            folders.Add(folder);
            folder = Path.GetDirectoryName(folder);
        }

        FullPath = Path.GetFullPath(isNew ? RunWriter.CreateDefaultDirectory(name) : requested!);
        if (isNew) folders.Insert(0, FullPath);
        files.AddRange(((string[])[StoredFormat.MarkerName, RunFiles.Lock]).Select(file => Path.Combine(FullPath, file))
            .Where(path => isNew || !File.Exists(path)));
    }

    /// <summary>The directory's absolute path.</summary>
    public string FullPath { get; }

    /// <summary>Claims the requested directory, the launcher's, or a new one under <c>runs</c> with the given name.</summary>
    /// <exception cref="LaunchException">Another job is using it, or it is not writable.</exception>
    /// <exception cref="UsageException">Saving the model there would overwrite something else.</exception>
    public static RunClaim Take(string? requested, string name)
    {
        var claim = new RunClaim(requested, name);
        try
        {
            ModelFolder.CheckReplaceable(Path.Combine(claim.FullPath, ModelFolder.Name));
        }
        catch (IOException error)
        {
            throw new UsageException(error.Message);
        }

        if (!RunDirectoryLock.IsKeptByLauncher(claim.FullPath)) claim.held = RunDirectoryLock.Take(claim.FullPath);
        return claim;
    }

    /// <summary>Takes the directory over, which removes an earlier run's results.</summary>
    public RunDirectory Begin()
    {
        files.Clear();
        folders.Clear();
        held?.Dispose();
        RunDirectory directory = RunDirectory.Create(FullPath, name, goesOn: false);
        PublishedResults.RemovePersonalModels(FullPath);
        return directory;
    }

    public void Dispose()
    {
        held?.Dispose();
        foreach (string file in files.Where(File.Exists)) File.Delete(file);
        foreach (string folder in folders.Where(static path => Directory.Exists(path) && Directory.GetFileSystemEntries(path).Length == 0))
        {
            Directory.Delete(folder);
        }
    }
}
