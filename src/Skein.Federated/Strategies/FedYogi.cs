namespace Skein.Federated.Strategies;

/// <summary>
/// Federated averaging with Yogi as the server optimizer, with momentum 0.9 (Reddi et al. 2021, "Adaptive federated optimization"). The
/// second moment is v ← v - 0.01 Δ² sign(v - Δ²), where Δ is the clients' mean change; it decays more slowly than Adam's when the changes
/// shrink.
/// </summary>
/// <param name="learningRate">The server's learning rate, above 0.</param>
internal sealed class FedYogi(double learningRate) : FedOpt(learningRate, momentum: 0.9)
{
    private protected override float NextSquare(float square, float changeSquared) =>
        square - (0.01f * changeSquared * MathF.Sign(square - changeSquared));
}
