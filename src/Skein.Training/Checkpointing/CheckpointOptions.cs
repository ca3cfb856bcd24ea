namespace Skein.Training.Checkpointing;

/// <summary>
/// The settings by which a <see cref="Trainer{TBatch}"/> saves all that it has learned: when, and where. Immutable; the same on every rank.
/// </summary>
/// <param name="Storage">
/// Where all ranks see the same, such as a <see cref="FolderStorage"/>. One training at a time may write there.
/// </param>
public sealed record CheckpointOptions(CheckpointStorage Storage)
{
    /// <summary>Checkpoints in a folder that all ranks see.</summary>
    /// <param name="directory">Made where there is none.</param>
    public CheckpointOptions(string directory) : this(new FolderStorage(directory)) { }

    /// <summary>
    /// The number of steps between two checkpoints, 1 or more; the last step of a fit has one too. Null: there is one where it is asked for
    /// (<see cref="Trainer{TBatch}.RequestCheckpoint"/>) only.
    /// </summary>
    public long? EverySteps { get; init; }

    /// <summary>The number of the latest that are kept, 1 or more. Null: all.</summary>
    public int? Keep { get; init; }

    /// <summary>Those after a multiple of so many steps are kept for good. Null: <see cref="Keep"/> alone decides.</summary>
    public long? KeepEvery { get; init; }

    /// <summary>
    /// True if training waits until a checkpoint is on the disk. By default it waits until this machine's memory has a copy, and for one
    /// that is still being written when the next is due.
    /// </summary>
    public bool IsSynchronous { get; init; }

    /// <summary>
    /// True if the first fit goes on from the latest checkpoint, if there is one: with any number of ranks, and as if it had never stopped.
    /// So the program's epochs and steps count from the beginning. One from which two jobs have gone on that crashed is passed over for the
    /// one before. Without it a trainer refuses a place that has checkpoints already.
    /// </summary>
    public bool Resume { get; init; }

    /// <summary>The note that the index is to have of who trains what; its tensors, files and position are not looked at.</summary>
    public CheckpointNote Note { get; init; } = new();

    /// <summary>
    /// Told of what the program's user should know, in a sentence: that a checkpoint could not be written, was passed over, or is taken
    /// in part by other ranks than wrote it. The training goes on. On the first rank only, from any thread.
    /// </summary>
    public Action<string>? Warned { get; init; }

    /// <summary>Told of each checkpoint once all of it is there. On the first rank only, from any thread; it is not to throw.</summary>
    public Action<CheckpointIndex>? Completed { get; init; }
}

/// <summary>The note of a checkpoint on who trains what. All of it may be null.</summary>
/// <param name="Workload">The data set.</param>
/// <param name="Model">The model.</param>
/// <param name="Command">The command line.</param>
/// <param name="Strategy">The strategy's name; null for that of its class.</param>
/// <param name="Mesh">The arrangement of the ranks.</param>
public sealed record CheckpointNote(
    string? Workload = null, string? Model = null, string? Command = null, string? Strategy = null, string? Mesh = null);
