using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <content>Checkpoints that are migrated from an earlier format.</content>
public sealed partial class Checkpoint
{
    /// <summary>Writes whole tensors, by their names in a checkpoint, as one rank's.</summary>
    internal static Checkpoint Create(
        CheckpointStorage storage, IReadOnlyDictionary<string, Tensor> tensors, TrainingPosition position, string strategy)
    {
        var about = new CheckpointIndex
        {
            Format = CheckpointIndex.FormatName,
            Version = CheckpointIndex.PresentVersion,
            Step = position.TotalSteps,
            Position = position,
            World = new CheckpointWorld(1, strategy),
            SkeinVersion = TrainingCheckpoints.SkeinVersion,
            Files = new Dictionary<string, long>(),
            Tensors = [],
        };
        HeldPart[] held = [.. tensors.Select(static one => HeldPart.Of(one.Key, one.Value.dtype, Placement.Whole(one.Value.shape)))];
        return Write(storage, about, [held], part => tensors[part.Name].alias());
    }
}
