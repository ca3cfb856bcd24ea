namespace Skein.Federated;

/// <summary>
/// Federated averaging of the first layers only; each client keeps its own last layers (Arivazhagan et al. 2019, "Federated learning with
/// personalization layers"). These personal layers never leave the client, and keep their initial values in the global model.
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
