using System.Runtime.ExceptionServices;
using Skein.Training.Checkpointing.Transfer;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Reads a stored checkpoint outside of training, and reassembles full tensors from the shards of any number of ranks. Thread-safe.
/// </summary>
public sealed partial class Checkpoint
{
    private const string ModelPrefix = "model.";

    private readonly CheckpointReader reader;
    private readonly CheckpointStorage storage;
    private readonly string folderName;

    /// <param name="storage">The storage that holds the checkpoint.</param>
    /// <param name="index">The checkpoint's validated index.</param>
    /// <param name="folder">The checkpoint's folder; null for the usual name.</param>
    /// <param name="state">The checkpoint's state; null to read all of it from the files.</param>
    internal Checkpoint(CheckpointStorage storage, CheckpointIndex index, string? folder = null, TrainingState? state = null)
    {
        folder ??= CheckpointFolder.NameOf(index.Step);
        this.storage = storage;
        folderName = folder;
        Index = index;
        Name = $"{storage.Name}/{folder}";
        reader = new CheckpointReader(storage, index, folder);
        State = state ?? reader.OpenState();
    }

    /// <summary>The checkpoint's path or URL.</summary>
    public string Name { get; }

    /// <summary>The checkpoint's index: world size, training position and tensors.</summary>
    internal CheckpointIndex Index { get; }

    /// <summary>The saved state, whose values are read on demand.</summary>
    internal TrainingState State { get; }

    /// <summary>Returns this checkpoint with some tensors replaced by parts that this rank has received from other ranks.</summary>
    internal Checkpoint ReplaceParts(IEnumerable<(string Name, IEnumerable<SavedPart> Parts)> tensors) =>
        new(storage, Index, folderName, State.Replace(tensors));

    /// <summary>Returns the step numbers of all checkpoints in the storage, latest first, including incomplete checkpoints.</summary>
    public static IReadOnlyList<long> Steps(CheckpointStorage storage) => new CheckpointFolder(storage).Steps();

    /// <summary>
    /// Returns the step numbers of the completed checkpoints (those whose <c>index.json</c> was written), latest first. Their files are not
    /// checked for damage.
    /// </summary>
    public static IReadOnlyList<long> CompletedSteps(CheckpointStorage storage) => [.. new CheckpointFolder(storage).CompletedSteps()];

    /// <summary>
    /// Returns a message listing the files and folders in the storage that are not part of any checkpoint; null if there are none.
    /// </summary>
    public static string? DescribeOtherFiles(CheckpointStorage storage)
    {
        ArgumentNullException.ThrowIfNull(storage);
        return UnrecognizedFiles.Describe(storage);
    }

    /// <summary>Opens a checkpoint, and checks that all its files have their recorded lengths.</summary>
    /// <param name="storage">The storage that holds the checkpoint.</param>
    /// <param name="step">The checkpoint's step; null for the latest complete one.</param>
    /// <exception cref="InvalidDataException">The checkpoint is missing or damaged; the message names the file.</exception>
    public static Checkpoint Open(CheckpointStorage storage, long? step = null)
    {
        ArgumentNullException.ThrowIfNull(storage);
        var folder = new CheckpointFolder(storage);
        if ((step ?? folder.FindLatestStep()) is { } chosenStep && storage.Files(CheckpointFolder.NameOf(chosenStep)).Count > 0)
        {
            return OpenFolder(storage, CheckpointFolder.NameOf(chosenStep));
        }

        string others = folder.Steps() is [_, ..] steps ? $"; it has folders for steps {string.Join(", ", steps.Order())}" : "";
        if (DescribeOtherFiles(storage) is { } files) others += $"; {files}";
        throw new InvalidDataException($"{storage.Name} has no complete checkpoint{(step is null ? "" : $" of step {step}")}{others}");
    }

    /// <summary>Opens the checkpoint in a folder of any name.</summary>
    internal static Checkpoint OpenFolder(CheckpointStorage storage, string folder) =>
        new(storage, new CheckpointFolder(storage).Read(folder), folder);

    /// <summary>Reads a full tensor into CPU memory. The caller must dispose it.</summary>
    /// <param name="name">The name of one of <see cref="CheckpointIndex.Tensors"/>.</param>
    /// <param name="copy">
    /// The rank whose copy to read, for per-rank state (<see cref="SavedTensor.Copies"/>). Null reads what a single process would resume
    /// with, such as the mean of the copies.
    /// </param>
    /// <returns>Null for state that a single process would reset.</returns>
    /// <exception cref="ArgumentException">There is no such tensor, or copy.</exception>
    /// <exception cref="InvalidDataException">The tensor is damaged; the message names it and its file.</exception>
    public Tensor? Read(string name, int? copy = null)
    {
        SavedTensor tensor = Index.Tensors.FirstOrDefault(tensor => tensor.Name == name)
            ?? throw new ArgumentException($"{Name} has no tensor '{name}'", nameof(name));
        if (copy < 0 || copy >= tensor.Copies)
        {
            throw new ArgumentException($"'{name}' has {tensor.Copies} copies (from 0), and no copy {copy}", nameof(copy));
        }

        return Read(tensor, TensorSlice.Whole(tensor.Shape), copy);
    }

    /// <summary>The names of the model's parameters and buffers, as in its <c>state_dict</c>.</summary>
    public IEnumerable<string> ModelNames =>
        Index.Tensors.Where(static tensor => tensor.Name.StartsWith(ModelPrefix, StringComparison.Ordinal))
            .Select(static tensor => tensor.Name[ModelPrefix.Length..]);

    /// <summary>
    /// Enumerates the model's parameters and buffers as (name, tensor) pairs, which <see cref="SafeTensors.Write"/> accepts. Each tensor is
    /// read on demand, and the caller must dispose it.
    /// </summary>
    public IEnumerable<(string Name, Tensor Value)> ReadModel()
    {
        foreach (string name in ModelNames)
        {
            if (Read(ModelPrefix + name) is { } value) yield return (name, value);
        }
    }

    /// <summary>Checks the checkpoint for corruption by reading all its data and verifying the checksums.</summary>
    /// <returns>One message for each corrupt file or tensor; empty if the checkpoint is intact.</returns>
    /// <remarks>If per-rank state was stored on each host's disk, the copies in this storage are checked too.</remarks>
    public IEnumerable<string> Verify() => VerifyFiles().Concat(HostCopies.ListFolders(storage, Index).SelectMany(VerifyHostCopy));

    private IEnumerable<string> VerifyHostCopy(string folder)
    {
        try
        {
            return OpenFolder(storage, folder).VerifyFiles();
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            return [error.Message];
        }
    }

    private IEnumerable<string> VerifyFiles()
    {
        var damaged = new HashSet<string>();
        foreach (string file in Index.Files.Keys)
        {
            if (FindError(() => reader.VerifyHeader(file)) is not { } damage) continue;
            damaged.Add(file);
            yield return damage;
        }

        foreach (SavedTensor tensor in Index.Tensors)
        {
            foreach (SavedSlice slice in tensor.Slices.Where(slice => !damaged.Contains(slice.File)))
            {
                if (FindError(() => reader.Verify(tensor, slice)) is { } damage) yield return damage;
            }
        }

        static string? FindError(Action verify)
        {
            try
            {
                verify();
                return null;
            }
            catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
            {
                return error.Message;
            }
        }
    }

    /// <summary>Verifies the slices that are assigned to one rank, so that all ranks together verify the checkpoint.</summary>
    /// <returns>The reason why a slice is damaged; null if all are intact.</returns>
    /// <exception cref="IOException">The storage cannot be read, which says nothing about the checkpoint.</exception>
    internal string? FindDamage(int rank, int ranks)
    {
        // The ranks form teams, and each file belongs to one team, so that few ranks open it. A team's members get its slices in turn, the
        // largest first, so that they read about equally many bytes.
        int teams = Math.Clamp(Index.Files.Count, 1, ranks);
        (int member, int team) = Math.DivRem(rank, teams);
        int members = (ranks - team + teams - 1) / teams;
        HashSet<string> files = [.. Index.Files.Keys.Where((_, position) => position % teams == team)];
        IEnumerable<(SavedTensor Tensor, SavedSlice Slice)> localSlices = Index.Tensors
            .SelectMany(static tensor => tensor.Slices, static (tensor, slice) => (Tensor: tensor, Slice: slice))
            .Where(part => files.Contains(part.Slice.File))
            .OrderByDescending(static part => SafeTensorsHeader.Bytes(part.Slice.Shape, part.Tensor.Type))
            .Where((_, position) => position % members == member);
        try
        {
            var parallel = new ParallelOptions { MaxDegreeOfParallelism = storage.ReadsAtOnce };
            Parallel.ForEach(localSlices, parallel, part => reader.Verify(part.Tensor, part.Slice));
            return null;
        }
        catch (AggregateException errors)
        {
            if (errors.InnerException is not InvalidDataException) ExceptionDispatchInfo.Throw(errors.InnerException!);
            return errors.InnerException.Message;
        }
    }

    /// <summary>Compares every tensor with that of another checkpoint, element by element.</summary>
    /// <returns>The tensors that differ.</returns>
    internal IEnumerable<TensorDifference> DifferencesFrom(Checkpoint other)
    {
        ArgumentNullException.ThrowIfNull(other);
        Dictionary<string, SavedTensor> unmatched = other.Index.Tensors.ToDictionary(static tensor => tensor.Name);
        foreach (SavedTensor tensor in Index.Tensors)
        {
            if (!unmatched.Remove(tensor.Name, out SavedTensor? match)) yield return new(tensor.Name, tensor, There: null, Largest: null);
            else if (!tensor.Shape.SequenceEqual(match.Shape)) yield return new(tensor.Name, tensor, match, Largest: null);
            else if (FindMaxDifference(tensor, other, match) is { } largest) yield return new(tensor.Name, tensor, match, largest);
        }

        foreach (SavedTensor tensor in unmatched.Values) yield return new TensorDifference(tensor.Name, null, tensor, null);
    }

    /// <summary>Returns the largest absolute difference between the elements of two tensors; null if the tensors are equal.</summary>
    private double? FindMaxDifference(SavedTensor tensor, Checkpoint other, SavedTensor otherTensor)
    {
        using DisposeScope scope = NewDisposeScope();
        int?[] copies = tensor.Copies == otherTensor.Copies ? [.. Enumerable.Range(0, tensor.Copies).Cast<int?>()] : [null];
        double? maxDifference = null;
        foreach (int? copy in copies)
        {
            // Per-rank state that another world size resets reads as null, and cannot be compared.
            if (Read(tensor.Name, copy) is not { } values || other.Read(tensor.Name, copy) is not { } otherValues) continue;
            if (FindMaxDifference(values, otherValues) is { } difference) maxDifference = Math.Max(maxDifference ?? 0, difference);
        }

        return maxDifference;
    }

    private static double? FindMaxDifference(Tensor values, Tensor others)
    {
        bool isSameType = values.dtype == others.dtype;
        if (isSameType && values.Equals(others)) return null;
        if (isSameType && values.dtype is ScalarType.Float32 or ScalarType.Float64)
        {
            // Only NaN and infinity need the slower passes below.
            double largest = (values - others).abs_().max().ToDouble();
            if (double.IsFinite(largest)) return largest;
        }

        Tensor bothNaN = values.isnan().logical_and_(others.isnan());
        Tensor differs = values.ne(others).logical_and_(bothNaN.logical_not_());
        if (!differs.any().item<bool>()) return isSameType ? null : 0;
        Tensor distances = (values.to(float64) - others.to(float64)).abs_();
        return distances.masked_fill_(differs.logical_not_(), 0).max().item<double>();
    }

    private Tensor? Read(SavedTensor tensor, TensorSlice slice, int? copy)
    {
        using DisposeScope scope = NewDisposeScope();
        // Without a copy, ask for one of 0 copies. That count never equals the saved one, so the tensor's rule for a changed world size
        // applies, such as averaging the copies.
        var wanted = new Placement(slice, tensor.StateRule, copy ?? 0, copy is null ? 0 : tensor.Copies);
        Tensor? values = Skein.Training.State.Reshard.Read(tensor.Name, wanted, State[tensor.Name]);
        return values?.to(tensor.Type).reshape([.. slice.Lengths]).MoveToOuterDisposeScope();
    }
}

/// <summary>A tensor that differs between two checkpoints.</summary>
/// <param name="Name">The tensor's name.</param>
/// <param name="Here">The tensor in the first checkpoint; null if only the second has it.</param>
/// <param name="There">The tensor in the second checkpoint; null if only the first has it.</param>
/// <param name="Largest">The largest absolute difference, which may be NaN; null if the tensors cannot be compared.</param>
internal sealed record TensorDifference(string Name, SavedTensor? Here, SavedTensor? There, double? Largest);
