namespace Skein.Federated;

/// <summary>
/// Federated averaging of the first layers, while each client keeps the last ones for itself (Arivazhagan et al. 2019, "Federated learning
/// with personalization layers"). Their parameters never leave the client: the global model has them as they were at the beginning.
/// </summary>
public sealed class FedPer : FedAvg
{
    /// <summary>Creates the strategy with 1 or more personal layers. Each module that has parameters counts as a layer.</summary>
    public FedPer(int layers)
    {
        if (layers < 1) throw new ArgumentOutOfRangeException(nameof(layers), $"there are {layers} personal layers: give 1 or more");
        Layers = layers;
    }

    internal int Layers { get; }

    /// <inheritdoc/>
    public override string? NeedsSimulation => "clients keep personal layers";
}
