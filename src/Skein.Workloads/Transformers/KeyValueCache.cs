using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// The keys and values of the tokens that a <see cref="Gpt"/> has read of one text, so that it computes only the next token. It allocates
/// its whole capacity with the first token. Not thread-safe.
/// </summary>
/// <param name="capacity">The most tokens that it holds.</param>
internal sealed class KeyValueCache(int capacity) : IDisposable
{
    private readonly List<(Tensor Keys, Tensor Values)> layers = [];

    /// <summary>The number of tokens that all layers have read.</summary>
    public int Length { get; private set; }

    /// <summary>Adds what a layer has made of the tokens that follow, and returns all that it has, both [1, t, heads, width].</summary>
    public (Tensor Keys, Tensor Values) Add(int layer, Tensor keys, Tensor values)
    {
        if (layer == layers.Count) layers.Add((Room(keys), Room(values)));
        (Tensor allKeys, Tensor allValues) = layers[layer];
        long count = keys.shape[1];
        allKeys.narrow(1, Length, count).copy_(keys);
        allValues.narrow(1, Length, count).copy_(values);
        return (allKeys.narrow(1, 0, Length + count), allValues.narrow(1, 0, Length + count));
    }

    /// <summary>Records that all layers have read more tokens.</summary>
    public void Advance(int tokens) => Length += tokens;

    /// <summary>Forgets the tokens, and keeps the memory.</summary>
    public void Clear() => Length = 0;

    public void Dispose()
    {
        foreach ((Tensor keys, Tensor values) in layers)
        {
            keys.Dispose();
            values.Dispose();
        }
    }

    private Tensor Room(Tensor part) =>
        part.new_empty([part.shape[0], capacity, part.shape[2], part.shape[3]]).DetachFromDisposeScope();
}
