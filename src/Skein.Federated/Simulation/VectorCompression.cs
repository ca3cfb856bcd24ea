using System.Collections.Concurrent;
using System.Numerics.Tensors;
using Skein.Training.Compression;

namespace Skein.Federated;

/// <summary>Sends vectors in fewer bytes. Thread-safe for different senders.</summary>
/// <param name="method">The method.</param>
/// <param name="seed">Where its random choices come from.</param>
/// <param name="hasErrorFeedback">Whether a sender adds what was lost to what it sends next. It then has a vector of its own.</param>
/// <param name="statisticsLength">The number of running statistics that end a vector, and are sent as they are.</param>
internal sealed class VectorCompression(CompressionSpec method, long seed, bool hasErrorFeedback, int statisticsLength = 0)
{
    private readonly ConcurrentDictionary<int, float[]> residuals = [];

    /// <summary>Returns what arrives, and how many bytes that has taken.</summary>
    /// <param name="sender">A number for who sends.</param>
    /// <param name="round">The round; a sender sends once in each.</param>
    /// <param name="vector">What is sent.</param>
    public (float[] Arrived, long Bytes) Send(int sender, int round, ReadOnlySpan<float> vector)
    {
        float[] values = [.. vector];
        if (residuals.TryGetValue(sender, out float[]? residual)) TensorPrimitives.Add(values, residual, values);
        int bytes = CompressedVector.Encode(method, seed, sender, round, values, statisticsLength, out float[] arrived).Length;
        if (hasErrorFeedback)
        {
            TensorPrimitives.Subtract(values, arrived, values);
            residuals[sender] = values;
        }

        return (arrived, bytes);
    }
}
