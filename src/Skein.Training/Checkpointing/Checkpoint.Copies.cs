using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <content>Writes checkpoints outside of training: a resharded copy, or pretrained weights.</content>
public sealed partial class Checkpoint
{
    /// <summary>
    /// Writes a copy of the checkpoint resharded for another world size, following each tensor's <see cref="SavedTensor.Rule"/>. Resuming
    /// does not need this; it is for tools that read the per-rank files directly.
    /// </summary>
    /// <remarks>If per-rank state was stored on each host's disk, the copy has only its mean, even for the same world size.</remarks>
    /// <param name="storage">The destination, which must not have a checkpoint of this step.</param>
    /// <param name="ranks">The new world size, 1 or more.</param>
    /// <exception cref="IOException">The storage cannot be written, or already has a checkpoint of that step.</exception>
    /// <exception cref="InvalidDataException">A tensor is damaged; the message names it.</exception>
    public Checkpoint Reshard(CheckpointStorage storage, int ranks)
    {
        ArgumentNullException.ThrowIfNull(storage);
        ArgumentOutOfRangeException.ThrowIfLessThan(ranks, 1);
        bool isSameWorldSize = ranks == Index.World.Size;
        // A part is one rank's shard or copy of a tensor. List the parts of each new rank's file; Write then reads their values one at a
        // time.
        List<PartMetadata>[] partsByRank = [.. Enumerable.Range(0, ranks).Select(static _ => new List<PartMetadata>())];
        foreach (SavedTensor tensor in Index.Tensors)
        {
            StateRule rule = tensor.StateRule;
            if (rule == StateRule.Dropped && !isSameWorldSize) continue;
            int copies = isSameWorldSize ? tensor.Copies : 1;
            for (int copy = 0; copy < copies; copy++)
            {
                // A sharded tensor is split anew, a per-rank copy stays with its rank, and any other tensor is replicated.
                if (tensor.Rule == "sharded" && tensor.Shape.Count > 0) ShardAcrossRanks(tensor);
                else if (copies > 1) partsByRank[copy % ranks].Add(DescribePart(tensor, TensorSlice.Whole(tensor.Shape), copy, copies));
                else foreach (List<PartMetadata> parts in partsByRank) parts.Add(DescribePart(tensor, TensorSlice.Whole(tensor.Shape)));
            }
        }

        return Write(storage, Index with { RankState = null }, partsByRank, ReadPart);

        Tensor ReadPart(PartMetadata part) =>
            Read(Index.Tensors.First(tensor => tensor.Name == part.Name), part.Box, isSameWorldSize ? part.Copy : null)!;

        void ShardAcrossRanks(SavedTensor tensor)
        {
            long length = tensor.Shape[0];
            for (int rank = 0; rank < ranks; rank++)
            {
                long start = length * rank / ranks;
                long end = length * (rank + 1) / ranks;
                if (end > start) partsByRank[rank].Add(DescribePart(tensor, TensorSlice.Whole(tensor.Shape).Along(0, start, end - start)));
            }
        }

        static PartMetadata DescribePart(SavedTensor tensor, TensorSlice box, int copy = 0, int copies = 1) => PartMetadata.Of(
            tensor.Name, tensor.Type, new Placement(box, tensor.StateRule, copy, copies));
    }

    /// <summary>Saves pretrained weights as a checkpoint at step 0, from which a run can resume.</summary>
    /// <param name="storage">The destination, which must not have a checkpoint of step 0.</param>
    /// <param name="model">
    /// The tensors by their names in the model, as <see cref="SafeTensors"/> and <see cref="PyTorchFile"/> read them. They are disposed.
    /// </param>
    /// <exception cref="IOException">The storage cannot be written, or already has a checkpoint of that step.</exception>
    /// <exception cref="ArgumentException">There are no tensors, or two have the same name.</exception>
    public static Checkpoint Create(CheckpointStorage storage, IEnumerable<(string Name, Tensor Value)> model)
    {
        ArgumentNullException.ThrowIfNull(storage);
        ArgumentNullException.ThrowIfNull(model);
        var values = new Dictionary<string, Tensor>();
        try
        {
            foreach ((string name, Tensor value) in model)
            {
                if (values.TryAdd(ModelPrefix + name, value)) continue;
                throw new ArgumentException($"duplicate tensor name '{name}'", nameof(model));
            }

            if (values.Count == 0) throw new ArgumentException("there are no tensors", nameof(model));
            return Create(storage, values, position: default, "single");
        }
        finally
        {
            foreach (Tensor value in values.Values) value.Dispose();
        }
    }

    /// <summary>Writes full tensors, under their names in a checkpoint, as the checkpoint of a single rank.</summary>
    internal static Checkpoint Create(
        CheckpointStorage storage, IReadOnlyDictionary<string, Tensor> tensors, TrainingPosition position, string strategy)
    {
        PartMetadata[] parts =
            [.. tensors.Select(static entry => PartMetadata.Of(entry.Key, entry.Value.dtype, Placement.Whole(entry.Value.shape)))];
        return Write(storage, CheckpointIndex.Empty(position, strategy), [parts], part => tensors[part.Name].alias());
    }

    private static Checkpoint Write(
        CheckpointStorage storage, CheckpointIndex baseIndex, IReadOnlyList<PartMetadata>[] partsByRank, Func<PartMetadata, Tensor> valueOf)
    {
        using IDisposable storageLock = storage.TryLock()
            ?? throw new IOException($"a running job writes its checkpoints to {storage.Name}: choose another output");
        var folder = new CheckpointFolder(storage);
        string name = CheckpointFolder.NameOf(baseIndex.Step);
        if (folder.CompletedSteps().Contains(baseIndex.Step))
        {
            throw new IOException($"there is a {name} in {storage.Name} already: choose another output");
        }

        folder.WriteAll(baseIndex, partsByRank, (rank, part) => valueOf(partsByRank[rank][part]));
        return Open(storage, baseIndex.Step);
    }
}
