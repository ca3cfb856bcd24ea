using System.Numerics.Tensors;
using Skein.Federated.Devices.Updates;

namespace Skein.Federated;

/// <summary>The result of a client's local training in one round.</summary>
/// <param name="Client">The client, from 0.</param>
/// <param name="Samples">The update's weight, normally the client's number of samples; 1 or more.</param>
/// <param name="Steps">The number of local steps, 1 or more.</param>
/// <param name="LearningRate">The learning rate of these steps.</param>
/// <param name="Change">
/// The client's parameters minus the global parameters that it started from. The memory is reused after the call, so copy it to keep it.
/// A strategy gets only these; as a client sends it, the vector ends with the new running statistics of any batch norm layers.
/// </param>
/// <param name="Staleness">The number of global model versions created since the client started, 0 or more.</param>
public sealed record ClientUpdate(
    int Client, int Samples, int Steps, double LearningRate, ReadOnlyMemory<float> Change, int Staleness = 0)
{
    /// <summary>Throws unless the update can be aggregated.</summary>
    /// <exception cref="ArgumentException">The update is invalid or has a NaN, infinite or too large value.</exception>
    internal void Check() => Check(this);

    private static void Check(ClientUpdate update)
    {
        if (update is { Client: < 0 } or { Samples: < 1 } or { Steps: < 1 } or { Staleness: < 0 } or { Change.Length: 0 }
            || !(update.LearningRate > 0))
        {
            throw new ArgumentException(
                $"an update of client {update.Client} after {update.Steps} steps of size {update.LearningRate} on {update.Samples} "
                + $"samples, with {update.Change.Length} values, is invalid: all of these must be positive", nameof(update));
        }

        float largest = TensorPrimitives.MaxMagnitude(update.Change.Span);
        if (Math.Abs(largest) < FixedPointSum.Limit) return;
        throw new ArgumentException(
            $"the update of client {update.Client} changes a parameter by {largest}, and the limit is {FixedPointSum.Limit}: "
            + "its training has diverged (scale the features or lower the learning rate), or it is malicious", nameof(update));
    }
}
