using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Loads stored tensors into a model's parameters and buffers, like PyTorch's <c>load_state_dict</c>. The model is changed only after every
/// check has passed.
/// </summary>
internal static class ModelLoader
{
    private const int MaxListed = 5;

    /// <inheritdoc cref="SafeTensors.Load(string, nn.Module, bool)"/>
    public static LoadResult Load(string path, IReadOnlyList<StoredTensor> stored, nn.Module model, bool strict)
    {
        Dictionary<string, Tensor> buffers = model.named_buffers().ToDictionary(static entry => entry.name, static entry => entry.buffer);
        Dictionary<string, Tensor> targets = new(buffers);
        foreach ((string name, Tensor parameter) in model.named_parameters()) targets[name] = parameter;

        string[] unexpected = [.. stored.Select(static tensor => tensor.Name).Where(name => !targets.ContainsKey(name))];
        StoredTensor[] known = [.. stored.Where(tensor => targets.ContainsKey(tensor.Name))];
        StoredTensor[] mismatched = [.. known.Where(tensor => !targets[tensor.Name].shape.SequenceEqual(tensor.Shape))];
        var matched = new HashSet<Tensor>(known.Select(tensor => targets[tensor.Name]), ModelParameters.Identity);
        string[] missing = [.. model.state_dict().Keys.Where(name => targets.ContainsKey(name) && !matched.Contains(targets[name]))];

        // A tied parameter is one group, under however many names it is stored.
        IGrouping<Tensor, StoredTensor>[] groups =
            [.. known.Except(mismatched).GroupBy(tensor => targets[tensor.Name], ModelParameters.Identity)];
        if (strict || groups.Length == 0)
        {
            // A file without any buffers holds only parameters, so its missing buffers are no error.
            bool hasBuffers = known.Any(tensor => buffers.ContainsKey(tensor.Name));
            ThrowIfAny(
                path,
                [
                    .. mismatched.Select(tensor =>
                        $"it holds {tensor.Name} of shape [{string.Join(", ", tensor.Shape)}], "
                        + $"but the model's is [{string.Join(", ", targets[tensor.Name].shape)}]"),
                    .. missing.Where(name => hasBuffers || !buffers.ContainsKey(name)).Select(static name => $"it lacks {name}"),
                    .. unexpected.Select(name => DescribeUnexpected(name, model)),
                ]);
        }

        ThrowIfAny(path, [.. groups.SelectMany(DescribeTieConflicts)]);

        foreach (IGrouping<Tensor, StoredTensor> group in groups) MissingWeights.Check(group.First().Name, group.Key);
        HashSet<Tensor> loaded = groups.Select(static group => group.Key).ToHashSet(ModelParameters.Identity);
        DeferredWeights.Allocate(model.parameters().Where(loaded.Contains));
        using var noGradient = no_grad();
        foreach (IGrouping<Tensor, StoredTensor> group in groups)
        {
            using Tensor value = group.First().Read();
            RepeatedElements.Overwrite(group.Key, value);
        }

        return new LoadResult(missing, unexpected, [.. mismatched.Select(static tensor => tensor.Name)]);
    }

    private static IEnumerable<string> DescribeTieConflicts(IGrouping<Tensor, StoredTensor> tied) => tied.Skip(1)
        .Where(alias => !AreEqual(tied.First(), alias))
        .Select(alias => $"the model ties {alias.Name} to {tied.First().Name}, but their stored values differ");

    private static string DescribeUnexpected(string name, nn.Module model)
    {
        if (!RemoteEmbedding.FindAll(model).Any(table => table.Name == name)) return $"it holds {name}, which the model does not have";
        return $"it holds {name}, but a file cannot be loaded into a table on parameter servers (build the model with LocalEmbedding, or "
            + "continue training from a checkpoint)";
    }

    private static bool AreEqual(StoredTensor first, StoredTensor second)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor firstValues = first.Read(), secondValues = second.Read();
        return firstValues.eq(secondValues).logical_or_(firstValues.isnan().logical_and_(secondValues.isnan())).all().item<bool>();
    }

    private static void ThrowIfAny(string path, string[] problems)
    {
        if (problems.Length == 0) return;
        string more = problems.Length > MaxListed ? $"; and {problems.Length - MaxListed} more" : "";
        throw new InvalidDataException($"{path} does not match the model: {string.Join("; ", problems.Take(MaxListed))}{more}");
    }
}
