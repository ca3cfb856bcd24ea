namespace Skein.Federated.Strategies;

/// <summary>
/// Federated averaging with Adagrad, without momentum, as the server optimizer (Reddi et al. 2021, "Adaptive federated optimization").
/// The second moment is v ← v + Δ², where Δ is the clients' mean change.
/// </summary>
/// <param name="learningRate">The server's learning rate, above 0.</param>
internal sealed class FedAdagrad(double learningRate) : FedOpt(learningRate, momentum: 0)
{
    private protected override float NextSquare(float square, float changeSquared) => square + changeSquared;
}
