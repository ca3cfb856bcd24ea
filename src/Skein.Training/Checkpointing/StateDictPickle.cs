using PickledDictionary = System.Collections.Generic.List<System.Collections.Generic.KeyValuePair<object?, object?>>;

namespace Skein.Training.Checkpointing;

/// <summary>A tensor of a <see cref="PyTorchFile"/>: a strided view of one storage entry of the archive.</summary>
internal sealed record PickledTensor(string StorageType, string Key, long Offset, long[] Shape, long[] Strides)
{
    /// <summary>PyTorch's neg bit: the tensor's values are the stored ones with the opposite sign.</summary>
    public bool IsNegated { get; init; }

    /// <summary>Returns the number of elements that the view spans from <see cref="Offset"/>; null if it leaves the storage.</summary>
    /// <param name="count">The number of elements in the storage.</param>
    public long? MeasureExtent(long count)
    {
        if (Offset < 0 || Shape.Length != Strides.Length || Shape.Concat(Strides).Any(static number => number < 0)) return null;
        if (Shape.Contains(0)) return 0;
        Int128 last = Offset;
        foreach ((long length, long stride) in Shape.Zip(Strides))
        {
            last += (Int128)(length - 1) * stride;
            if (last >= count) return null;
        }

        return last < count ? (long)last - Offset + 1 : null;
    }
}

/// <summary>Finds the <c>state_dict</c> in the pickle of a <see cref="PyTorchFile"/>.</summary>
internal static class StateDictPickle
{
    private const int MaxListed = 10;

    private static readonly string[] UsualKeys = ["model", "state_dict", "model_state_dict"];

    /// <summary>Returns the tensors in the dictionary's order.</summary>
    /// <param name="pickle">The content of <c>data.pkl</c>.</param>
    /// <param name="key">The entry that holds the <c>state_dict</c>; null to find it.</param>
    /// <exception cref="InvalidDataException">The pickle is damaged, or has no unambiguous <c>state_dict</c>.</exception>
    public static IReadOnlyList<(string Name, PickledTensor Tensor)> Read(byte[] pickle, string? key = null)
    {
        object? root = PickleMachine.Run(pickle);
        if (root is not PickledDictionary outer)
        {
            string content = root is PickleMachine.Opaque opaque ? $"a {opaque.Name}" : "no dictionary";
            throw new InvalidDataException($"it holds {content}; save the model's state_dict() instead");
        }

        var tensors = new OrderedDictionary<string, PickledTensor>();
        foreach ((object? name, object? value) in FindNestedStateDict(outer, key) ?? outer)
        {
            if (name is not string text) throw new InvalidDataException("its dictionary has a key that is not a string");
            tensors[text] = value as PickledTensor ?? throw new InvalidDataException(
                $"its entry '{text}' is not a tensor{(value is PickleMachine.Opaque other ? $" but a {other.Name}" : "")}; "
                + "save the model's state_dict() alone or under the key 'model'");
        }

        return [.. tensors.Select(static entry => (entry.Key, entry.Value))];
    }

    private static PickledDictionary? FindNestedStateDict(PickledDictionary outer, string? key)
    {
        var nested = new OrderedDictionary<string, PickledDictionary>();
        foreach ((object? name, object? value) in outer)
        {
            if (name is string text && value is PickledDictionary inner) nested[text] = inner;
        }

        // An optimizer's or scheduler's dictionary does not start with a named tensor.
        string[] candidates =
            [.. nested.Where(static entry => entry.Value is [{ Key: string, Value: PickledTensor }, ..]).Select(static entry => entry.Key)];
        string listed = candidates.Length == 0 ? "none" : string.Join(", ", candidates.Take(MaxListed).Select(static name => $"'{name}'"));
        if (key is not null)
        {
            return nested.GetValueOrDefault(key) ?? throw new InvalidDataException($"it has no state_dict '{key}' (found: {listed})");
        }

        if (Array.Find(UsualKeys, candidates.Contains) is { } usual) return nested[usual];
        return candidates switch
        {
            [] => null,
            [var only] => nested[only],
            _ => throw new InvalidDataException(
                $"it has several state_dicts ({listed}): choose one with PyTorchFile.Read(path, key), or save it under the key 'model'"),
        };
    }
}
