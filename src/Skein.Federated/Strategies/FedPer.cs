namespace Skein.Federated;

/// <summary>
/// Federated averaging of the first layers only; each client keeps its own last layers (Arivazhagan et al. 2019, "Federated learning with
/// personalization layers"). These personal layers never leave the client, and keep their initial values in the global model. So do the
/// running statistics of all batch norm layers.
/// </summary>
public sealed class FedPer : FedAvg
{
    /// <summary>Creates the strategy.</summary>
    /// <param name="layers">The number of personal layers, 1 or more. Each module that has parameters counts as a layer.</param>
    public FedPer(int layers)
    {
        if (layers < 1) throw new ArgumentOutOfRangeException(nameof(layers), $"there are {layers} personal layers: give 1 or more");
        Personalization = new(layers, proximity: 0);
    }

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [Personalization!.Layers];

    /// <inheritdoc/>
    public override string? NeedsSimulation => null;
}
