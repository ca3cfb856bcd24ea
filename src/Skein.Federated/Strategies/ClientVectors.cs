using System.Collections.Concurrent;
using System.Numerics.Tensors;

namespace Skein.Federated.Strategies;

/// <summary>A vector for each client that has taken part. Thread-safe for different clients.</summary>
internal sealed class ClientVectors
{
    private readonly ConcurrentDictionary<int, float[]> vectors = [];

    /// <summary>Returns a client's vector; null as long as it has none.</summary>
    public float[]? Find(int client) => vectors.GetValueOrDefault(client);

    /// <summary>Adds to a client's vector, which begins with zeros.</summary>
    public void Add(int client, ReadOnlySpan<float> change)
    {
        float[] own = vectors.GetOrAdd(client, static (_, length) => new float[length], change.Length);
        TensorPrimitives.Add(own, change, own);
    }

    /// <summary>Returns them as a strategy's memory, behind the vector that all have in common.</summary>
    public IReadOnlyList<float[]> Save(float[] common)
    {
        int[] known = [.. vectors.Keys.Order()];
        return [common, [.. known.Select(static client => (float)client)], .. known.Select(client => vectors[client])];
    }

    /// <summary>Takes what <see cref="Save"/> has returned, and returns the common vector.</summary>
    public float[] Load(IReadOnlyList<float[]> memory)
    {
        vectors.Clear();
        foreach ((int place, float client) in memory[1].Index()) vectors[(int)client] = memory[place + 2];
        return memory[0];
    }
}
