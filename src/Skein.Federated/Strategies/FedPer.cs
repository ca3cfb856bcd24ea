namespace Skein.Federated;

/// <summary>
/// Federated averaging of the first layers only; each client keeps its own last layers (Arivazhagan et al. 2019, "Federated learning with
/// personalization layers"). These personal layers never leave the client, and keep their initial values in the global model. So do the
/// running statistics of all batch norm layers.
/// </summary>
/// <param name="layers">The number of personal layers, 1 or more. Each module that has parameters counts as a layer.</param>
public sealed class FedPer(int layers) : FedAvg
{
    internal int Layers { get; } = layers >= 1
        ? layers
        : throw new ArgumentOutOfRangeException(nameof(layers), $"there are {layers} personal layers: give 1 or more");

    /// <inheritdoc/>
    public override string? NeedsSimulation => "clients keep personal layers";
}
