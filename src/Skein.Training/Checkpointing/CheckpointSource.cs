using Skein.Core.Files;

namespace Skein.Training.Checkpointing;

/// <summary>Identifies the checkpoint to load, for <see cref="CheckpointOptions.ResumeFrom"/>. Immutable.</summary>
public sealed class CheckpointSource
{
    // Set when the path is one checkpoint's own folder, which may have been renamed.
    private readonly string? folder;
    private readonly long? step;

    /// <summary>Creates a reference to a checkpoint by its file system path.</summary>
    /// <param name="path">
    /// A checkpoint's folder (under any name) or its <c>index.json</c>. A folder of checkpoints or a run directory names its latest one.
    /// </param>
    public CheckpointSource(string path)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        path = Path.TrimEndingDirectorySeparator(new FolderStorage(path).Name);
        if (Path.GetFileName(path) == CheckpointIndex.FileName) path = Path.GetDirectoryName(path)!;
        string name = Path.GetFileName(path);
        string runCheckpoints = Path.Combine(path, CheckpointFolder.InRunDirectory);
        if (Directory.Exists(runCheckpoints)) path = runCheckpoints;
        else if (CheckpointFolder.StepOf(name) is not null || File.Exists(Path.Combine(path, CheckpointIndex.FileName)))
        {
            folder = name;
            path = Path.GetDirectoryName(path) ?? path;
        }

        Storage = new FolderStorage(path);
    }

    /// <summary>Creates a reference to a checkpoint in any storage, such as an S3 bucket.</summary>
    /// <param name="storage">The storage that holds the checkpoint.</param>
    /// <param name="step">The checkpoint's step; null for the latest complete one.</param>
    public CheckpointSource(CheckpointStorage storage, long? step)
    {
        ArgumentNullException.ThrowIfNull(storage);
        Storage = storage;
        this.step = step;
    }

    /// <summary>The storage that holds the checkpoint.</summary>
    public CheckpointStorage Storage { get; }

    /// <summary>The step that this source names; null for the latest one, and for a renamed folder.</summary>
    internal long? NamedStep => folder is null ? step : CheckpointFolder.StepOf(folder);

    /// <summary>Returns whether this checkpoint is located in <paramref name="storage"/>. One in a renamed folder does not count.</summary>
    public bool IsIn(CheckpointStorage storage)
    {
        ArgumentNullException.ThrowIfNull(storage);
        bool isSame = Storage is FolderStorage && storage is FolderStorage
            ? LocalPath.IsSame(Storage.Name, storage.Name)
            : Path.TrimEndingDirectorySeparator(Storage.Name) == Path.TrimEndingDirectorySeparator(storage.Name);
        return isSame && (folder is null || CheckpointFolder.StepOf(folder) is not null);
    }

    /// <summary>Opens the checkpoint.</summary>
    /// <exception cref="InvalidDataException">The checkpoint is missing or damaged; the message names the file.</exception>
    public Checkpoint Open() => Open(step);

    /// <summary>Returns the checkpoint's location.</summary>
    public override string ToString() =>
        (folder ?? (step is { } known ? CheckpointFolder.NameOf(known) : null)) is { } name ? $"{Storage.Name}/{name}" : Storage.Name;

    /// <summary>Opens the step that another rank has found, since the latest may change meanwhile.</summary>
    internal Checkpoint Open(long? chosenStep) =>
        folder is null ? Checkpoint.Open(Storage, chosenStep) : Checkpoint.OpenFolder(Storage, folder);
}

/// <summary>The outcome of looking for a checkpoint to resume from.</summary>
/// <param name="Location">The checkpoint that was loaded, or the storage that had none.</param>
/// <param name="Step">The checkpoint's step; null if none was found and training starts from step 0.</param>
internal sealed record ResumeResult(string Location, long? Step)
{
    /// <summary>Describes the outcome in one sentence.</summary>
    public override string ToString() => Step is { } step
        ? $"resumed from {Location} (step {step})"
        : $"no checkpoint to resume from in {Location}: starting from step 0";
}
