using Skein.Training.Migrations;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Opens the files that releases up to 0.6.0 wrote outside checkpoints.</content>
public sealed partial class ShardedDataParallel
{
    /// <summary>
    /// Loads the shards that <c>Save</c> wrote up to release 0.6.0 into the attached model and its optimizer. All ranks must call it. A
    /// trainer that resumes from their folder needs no such call, unless the optimizer is custom or has several parameter groups.
    /// </summary>
    /// <exception cref="InvalidOperationException">No model is attached.</exception>
    /// <exception cref="InvalidDataException">The files are incomplete, damaged, or of another model.</exception>
    public void Load(string directory, optim.Optimizer optimizer)
    {
        ArgumentException.ThrowIfNullOrEmpty(directory);
        ArgumentNullException.ThrowIfNull(optimizer);
        if (model is null) throw new InvalidOperationException("no model is attached; call Attach first");
        ShardedFiles.Load(directory, this, Group, units, model, optimizer);
    }
}
