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
    private readonly string[] newMarkers;
    private NewFolders? newFolders;
    private RunDirectoryLock? held;

    private RunClaim(string? requested, string name)
    {
        this.name = name;
        requested = (requested ?? RunFiles.LauncherDirectory) is [_, ..] named ? named : null;
        newFolders = new NewFolders(requested ?? RunWriter.DefaultParent);
        FullPath = Path.GetFullPath(requested ?? RunWriter.CreateDefaultDirectory(name));
        if (requested is null) newFolders.Add(FullPath);
        newMarkers = [.. ((string[])[StoredFormat.MarkerName, RunFiles.Lock]).Select(file => Path.Combine(FullPath, file))
            .Where(static path => !File.Exists(path))];
    }

    /// <summary>The directory's absolute path.</summary>
    public string FullPath { get; }

    /// <summary>Claims the requested directory, the launcher's, or a new one under <c>runs</c> with the given name.</summary>
    /// <exception cref="LaunchException">Another job is using it, or it is not writable.</exception>
    /// <exception cref="UsageException">Saving the model there would overwrite something else.</exception>
    public static RunClaim Take(string? requested, string name)
    {
        var claim = new RunClaim(requested, name);
        string model = Path.Combine(claim.FullPath, ModelFolder.Name);
        Usage.Refusing(static error => error is IOException, () => ModelFolder.CheckReplaceable(model));
        if (!RunDirectoryLock.IsKeptByLauncher(claim.FullPath)) claim.held = RunDirectoryLock.Take(claim.FullPath);
        return claim;
    }

    /// <summary>Takes the directory over, which removes an earlier run's results.</summary>
    public RunDirectory Begin()
    {
        newFolders = null;
        held?.Dispose();
        return RunDirectory.Create(FullPath, name, goesOn: false);
    }

    public void Dispose()
    {
        held?.Dispose();
        if (newFolders is null) return;
        foreach (string file in newMarkers.Where(File.Exists)) File.Delete(file);
        newFolders.TryPrune();
    }
}
