using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <content>Checkpoints written outside of training.</content>
public sealed partial class Checkpoint
{
    /// <summary>
    /// Writes a copy of the checkpoint resharded for another world size, following each tensor's <see cref="SavedTensor.Rule"/>. Resuming
    /// does not need this; it is for tools that read the per-rank files directly.
    /// </summary>
    /// <remarks>Where each host keeps its ranks' own state, the copy has only the mean of it, even for the same world size.</remarks>
    /// <param name="storage">The destination, which must not have a checkpoint of this step.</param>
    /// <param name="ranks">The new world size, 1 or more.</param>
    /// <exception cref="IOException">It cannot be written, or there is one already.</exception>
    /// <exception cref="InvalidDataException">A tensor is damaged; names it.</exception>
    public Checkpoint Reshard(CheckpointStorage storage, int ranks)
    {
        ArgumentNullException.ThrowIfNull(storage);
        ArgumentOutOfRangeException.ThrowIfLessThan(ranks, 1);
        bool isSame = ranks == Index.World.Size;
        List<HeldPart>[] held = [.. Enumerable.Range(0, ranks).Select(static _ => new List<HeldPart>())];
        foreach (SavedTensor tensor in Index.Tensors)
        {
            StateRule rule = tensor.StateRule;
            if (rule == StateRule.Dropped && !isSame) continue;
            int copies = isSame ? tensor.Copies : 1;
            for (int copy = 0; copy < copies; copy++)
            {
                if (tensor.Rule == "sharded" && tensor.Shape.Count > 0) ShardAcrossRanks(tensor);
                else if (copies > 1) held[copy % ranks].Add(Part(tensor, TensorSlice.Whole(tensor.Shape), copy, copies));
                else foreach (List<HeldPart> rank in held) rank.Add(Part(tensor, TensorSlice.Whole(tensor.Shape), 0, 1));
            }
        }

        return Write(storage, Index with { RankState = null }, held, part => Read(
            Index.Tensors.First(tensor => tensor.Name == part.Name), part.Box, isSame ? part.Copy : null)!);

        void ShardAcrossRanks(SavedTensor tensor)
        {
            long length = tensor.Shape[0];
            for (int rank = 0; rank < ranks; rank++)
            {
                long start = length * rank / ranks, end = length * (rank + 1) / ranks;
                if (end > start) held[rank].Add(Part(tensor, TensorSlice.Whole(tensor.Shape).Along(0, start, end - start), 0, 1));
            }
        }

        static HeldPart Part(SavedTensor tensor, TensorSlice box, int copy, int copies) => HeldPart.Of(
            tensor.Name, tensor.Type, new Placement(box, tensor.StateRule, copy, copies));
    }

    /// <summary>Saves pretrained weights as a checkpoint at step 0, from which a run can resume.</summary>
    /// <param name="storage">The destination, which must not have a checkpoint of step 0.</param>
    /// <param name="model">
    /// The tensors by their names in the model, as <see cref="SafeTensors"/> and <see cref="PyTorchFile"/> read them. They are disposed.
    /// </param>
    /// <exception cref="IOException">It cannot be written, or there is one already.</exception>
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
                if (!values.TryAdd(Model + name, value)) throw new ArgumentException($"duplicate tensor name '{name}'", nameof(model));
            }

            if (values.Count == 0) throw new ArgumentException("there are no tensors", nameof(model));
            return Create(storage, values, position: default, "single");
        }
        finally
        {
            foreach (Tensor value in values.Values) value.Dispose();
        }
    }

    /// <summary>Writes whole tensors, by their names in a checkpoint, as one rank's.</summary>
    internal static Checkpoint Create(
        CheckpointStorage storage, IReadOnlyDictionary<string, Tensor> tensors, TrainingPosition position, string strategy)
    {
        HeldPart[] held = [.. tensors.Select(static one => HeldPart.Of(one.Key, one.Value.dtype, Placement.Whole(one.Value.shape)))];
        return Write(storage, CheckpointIndex.Empty(position, strategy), [held], part => tensors[part.Name].alias());
    }

    private static Checkpoint Write(
        CheckpointStorage storage, CheckpointIndex about, IReadOnlyList<HeldPart>[] ranks, Func<HeldPart, Tensor> valueOf)
    {
        using IDisposable held = storage.TryLock()
            ?? throw new IOException($"a running job writes its checkpoints to {storage.Name}: choose another output");
        var folder = new CheckpointFolder(storage);
        string name = CheckpointFolder.NameOf(about.Step);
        if (folder.CompletedSteps().Contains(about.Step))
        {
            throw new IOException($"there is a {name} in {storage.Name} already: choose another output");
        }

        folder.WriteAll(about, ranks, (rank, part) => valueOf(ranks[rank][part]));
        return Open(storage, about.Step);
    }
}
