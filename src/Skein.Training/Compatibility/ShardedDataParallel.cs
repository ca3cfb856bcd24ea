using System.ComponentModel;
using Skein.Training.Checkpointing;
using Skein.Training.Compatibility;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Obsolete members, kept so that programs written for release 3c5282c still compile.</content>
public sealed partial class ShardedDataParallel
{
    /// <summary>
    /// Writes this rank's parameter shards and their optimizer state to a directory. All ranks must call it, between steps.
    /// </summary>
    /// <exception cref="InvalidOperationException">No model is attached.</exception>
    [Obsolete("Use Trainer.Checkpoints, or TrainingCheckpoints in a custom loop."), EditorBrowsable(EditorBrowsableState.Never)]
    public void Save(string directory, optim.Optimizer optimizer)
    {
        ArgumentException.ThrowIfNullOrEmpty(directory);
        ArgumentNullException.ThrowIfNull(optimizer);
        if (model is null) throw new InvalidOperationException("no model is attached; call Attach first");
        ShardedFiles.Write(new FolderStorage(directory), Group, units, optimizer);
    }

    /// <summary>Loads the shards that <see cref="Save"/> wrote into the attached model and its optimizer. All ranks must call it.</summary>
    /// <exception cref="InvalidOperationException">No model is attached.</exception>
    /// <exception cref="InvalidDataException">The files are incomplete, damaged, or of another model.</exception>
    [Obsolete("Use Trainer.Checkpoints with Resume, which also reads this format."), EditorBrowsable(EditorBrowsableState.Never)]
    public void Load(string directory, optim.Optimizer optimizer)
    {
        ArgumentException.ThrowIfNullOrEmpty(directory);
        ArgumentNullException.ThrowIfNull(optimizer);
        if (model is null) throw new InvalidOperationException("no model is attached; call Attach first");
        var files = new ShardedFiles(new FolderStorage(directory));
        if (files.TryReadShards(Group, units, optimizer))
        {
            OnRestored(model, new HashSet<string>());
            return;
        }

        IReadOnlyList<StateTensor> parts = files.ReadByName(model);
        var state = new TrainingState([parts]);
        LearnedState.Restore(state, LearnedState.ListParts(this, model, optimizer, state), this, model);
        foreach (StateTensor part in parts) part.Value.Dispose();
    }
}
