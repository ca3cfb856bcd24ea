using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// The keys and values of the tokens that a <see cref="Gpt"/> has read, so that it computes the next token alone, and not all of them anew.
/// Takes as much memory as its capacity says from the first token on. Not thread-safe.
/// </summary>
/// <param name="capacity">The most tokens that it holds.</param>
internal sealed class KeyValueCache(int capacity) : IDisposable
{
    private readonly List<(Tensor Keys, Tensor Values)> layers = [];
    private Tensor? tokens;

    /// <summary>The number of tokens that all layers have read.</summary>
    public int Length { get; private set; }

    /// <summary>A view of the tokens that were read, [n, <see cref="Length"/>]; there must be some.</summary>
    public Tensor Tokens => tokens!.narrow(1, 0, Length);

    /// <summary>Adds what a layer has made of the tokens that follow, and returns all that it has, both [n, t, heads, width].</summary>
    public (Tensor Keys, Tensor Values) Add(int layer, Tensor keys, Tensor values)
    {
        if (layer == layers.Count) layers.Add((Room(keys), Room(values)));
        (Tensor allKeys, Tensor allValues) = layers[layer];
        long count = keys.shape[1];
        allKeys.narrow(1, Length, count).copy_(keys);
        allValues.narrow(1, Length, count).copy_(values);
        return (allKeys.narrow(1, 0, Length + count), allValues.narrow(1, 0, Length + count));
    }

    /// <summary>Records that all layers have read more tokens, [n, t].</summary>
    public void Advance(Tensor read)
    {
        tokens ??= read.new_empty([read.shape[0], capacity]).DetachFromDisposeScope();
        tokens.narrow(1, Length, read.shape[1]).copy_(read);
        Length += (int)read.shape[1];
    }

    /// <summary>Forgets the tokens, and keeps the memory.</summary>
    public void Clear() => Length = 0;

    public void Dispose()
    {
        tokens?.Dispose();
        foreach ((Tensor keys, Tensor values) in layers)
        {
            keys.Dispose();
            values.Dispose();
        }
    }

    private Tensor Room(Tensor part) =>
        part.new_empty([part.shape[0], capacity, part.shape[2], part.shape[3]]).DetachFromDisposeScope();
}
