namespace Skein.Federated;

/// <summary>The result of a client's local training in one round.</summary>
/// <param name="Client">The client, from 0.</param>
/// <param name="Samples">The update's weight, normally the client's number of samples; 1 or more.</param>
/// <param name="Steps">The number of local steps, 1 or more.</param>
/// <param name="LearningRate">The learning rate of these steps.</param>
/// <param name="Change">
/// The client's parameters minus the global parameters that it started from. The memory is reused after the call, so copy it to keep it.
/// </param>
/// <param name="Staleness">The number of global model versions created since the client started, 0 or more.</param>
public sealed record ClientUpdate(
    int Client, int Samples, int Steps, double LearningRate, ReadOnlyMemory<float> Change, int Staleness = 0);
