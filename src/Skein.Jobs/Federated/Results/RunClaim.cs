using Skein.Jobs.Launching;
using Skein.Jobs.Results;
using Skein.Jobs.Status;

namespace Skein.Jobs.Federated.Results;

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
    private RunDirectory? begun;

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

    /// <summary>Runs a job under a claim. If it fails after <see cref="Begin"/>, that is recorded in <c>status.json</c>.</summary>
    /// <param name="requested">The directory; null for the launcher's, or a new one under <c>runs</c>.</param>
    /// <param name="name">The name for a new directory.</param>
    /// <param name="isPrivate">Whether the run has differential privacy, which would not cover the figures in an error.</param>
    /// <param name="work">The job.</param>
    /// <exception cref="LaunchException">Another job is using it, or it is not writable.</exception>
    /// <exception cref="UsageException">Saving the model there would overwrite something else.</exception>
    public static async Task<T> RunAsync<T>(string? requested, string name, bool isPrivate, Func<RunClaim, Task<T>> work)
    {
        using RunClaim claim = Take(requested, name);
        try
        {
            return await work(claim);
        }
        catch (Exception error)
        {
            string cause = isPrivate ? "the error of a private run is only in its output" : Messages.Describe(error);
            claim.begun?.Fail(error is OperationCanceledException ? StatusFile.Interrupted : cause);
            throw;
        }
    }

    private static RunClaim Take(string? requested, string name)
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
        begun = RunDirectory.Create(FullPath, name, goesOn: false);
        begun.StartStatus();
        return begun;
    }

    public void Dispose()
    {
        held?.Dispose();
        if (newFolders is null) return;
        foreach (string file in newMarkers.Where(File.Exists)) File.Delete(file);
        newFolders.TryPrune();
    }
}
