namespace Skein.Federated;

/// <summary>
/// Federated averaging with Adam as the server optimizer, with momentum 0.9 (Reddi et al. 2021, "Adaptive federated optimization"). The
/// second moment is v ← 0.99 v + 0.01 Δ², where Δ is the clients' mean change.
/// </summary>
/// <param name="learningRate">The server's learning rate, above 0.</param>
public sealed class FedAdam(double learningRate) : FedOpt(learningRate, momentum: 0.9)
{
    private protected override float NextSquare(float square, float changeSquared) => (0.99f * square) + (0.01f * changeSquared);
}
