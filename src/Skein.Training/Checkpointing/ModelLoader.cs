using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Matches stored tensors to a model's parameters and buffers, and copies them once every check has passed.</summary>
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
        string[] missing = [.. model.state_dict().Keys.Where(name => targets.TryGetValue(name, out Tensor? target) && !matched.Contains(target))];

        // A tied parameter is one group, under however many names it is stored.
        IGrouping<Tensor, StoredTensor>[] groups =
            [.. known.Except(mismatched).GroupBy(tensor => targets[tensor.Name], ModelParameters.Identity)];
        if (strict || groups.Length == 0)
        {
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

        ThrowIfAny(path, [.. groups.SelectMany(static group => group.Skip(1).Where(alias => !AreEqual(group.First(), alias)).Select(alias =>
            $"the model ties {alias.Name} to {group.First().Name}, but their stored values differ"))]);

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

    private static string DescribeUnexpected(string name, nn.Module model) => RemoteEmbedding.FindAll(model).Any(table => table.Name == name)
        ? $"it holds {name}, but a file cannot be loaded into a table on parameter servers (build the model with LocalEmbedding, or "
            + "continue training from a checkpoint)"
        : $"it holds {name}, which the model does not have";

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
