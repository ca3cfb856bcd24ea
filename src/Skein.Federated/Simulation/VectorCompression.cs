using System.Collections.Concurrent;
using System.Numerics.Tensors;
using Skein.Training.Compression;

namespace Skein.Federated.Simulation;

/// <summary>
/// Simulates a compressed transfer of a model or an update: encodes the vector, and returns what the receiver would decode. Thread-safe for
/// different senders.
/// </summary>
/// <param name="method">The compression method.</param>
/// <param name="seed">The seed of randomized methods.</param>
/// <param name="hasErrorFeedback">
/// Whether a sender adds its compression error (the residual) to its next vector. That costs one vector of memory for each sender.
/// </param>
/// <param name="statisticsLength">
/// The number of running statistics (such as batch norm's) at the end of a vector, which are sent uncompressed.
/// </param>
internal sealed class VectorCompression(CompressionSpec method, long seed, bool hasErrorFeedback, int statisticsLength = 0)
{
    private readonly ConcurrentDictionary<int, float[]> residuals = [];

    /// <summary>Returns the decoded vector, and the payload's size in bytes.</summary>
    /// <param name="sender">The sender's index.</param>
    /// <param name="round">The round; a sender sends once in each.</param>
    /// <param name="vector">The vector to send.</param>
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
