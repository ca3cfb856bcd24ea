namespace Skein.Federated;

/// <summary>
/// Federated averaging in which each client also trains a personal model v, pulled towards the global model w by the penalty λ/2 ‖v - w‖²
/// (Li et al. 2021, "Ditto: fair and robust federated learning through personalization"). It doubles the local steps but not the
/// communication.
/// </summary>
public sealed class Ditto : FedAvg
{
    /// <summary>Creates the strategy.</summary>
    /// <param name="weight">λ, 0 or more: with 0 clients learn alone.</param>
    public Ditto(double weight) => Personalization = new(layers: 0, new FedProx(weight).TermOf(client: 0).Proximity);

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [Personalization!.Proximity];

    /// <inheritdoc/>
    public override string? NeedsSimulation => null;
}
