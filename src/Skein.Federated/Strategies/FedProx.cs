namespace Skein.Federated;

/// <summary>
/// Federated averaging with a proximal term μ/2 ‖w - w_t‖² in each client's loss, which keeps its parameters w near the global model w_t
/// on non-IID data (Li et al. 2020, "Federated optimization in heterogeneous networks").
/// </summary>
/// <param name="weight">The weight μ of the proximal term, 0 or more; with 0 the strategy is <see cref="FedAvg"/>.</param>
public sealed class FedProx(double weight) : FedAvg
{
    private readonly float weight = weight >= 0 && double.IsFinite(weight)
        ? (float)weight
        : throw new ArgumentOutOfRangeException(nameof(weight), $"the proximal term's weight is {weight}: it must be at least 0");

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [weight];

    /// <inheritdoc/>
    internal override GradientTerm TermOf(int client) => new(weight, default);
}
