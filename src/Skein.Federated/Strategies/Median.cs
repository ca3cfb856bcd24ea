namespace Skein.Federated.Strategies;

/// <summary>
/// Robust aggregation by the coordinate-wise median of the clients' updates; for an even number of clients, the mean of the middle two (Yin
/// et al. 2018, "Byzantine-robust distributed learning: towards optimal statistical rates").
/// </summary>
internal sealed class Median : RobustStrategy
{
    /// <inheritdoc/>
    protected override void Combine(IReadOnlyList<float[]> changes, Span<float> combined) =>
        TrimmedMean.MeanOfMiddle(changes, (changes.Count - 1) / 2, combined);
}
