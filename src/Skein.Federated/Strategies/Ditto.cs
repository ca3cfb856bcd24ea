namespace Skein.Federated;

/// <summary>
/// Federated averaging in which each client also trains a personal model v, pulled towards the global model w by the penalty λ/2 ‖v - w‖²
/// (Li et al. 2021, "Ditto: fair and robust federated learning through personalization"). It doubles the local steps but not the
/// communication.
/// </summary>
/// <param name="weight">λ, 0 or more: with 0 clients learn alone.</param>
public sealed class Ditto(double weight) : FedAvg
{
    /// <summary>The pull on the clients' own models.</summary>
    internal FedProx Pull { get; } = new(weight);

    /// <inheritdoc/>
    public override string? NeedsSimulation => "each client also has a personal model";
}
