namespace Skein.Federated.Strategies;

/// <summary>
/// Krum: robust aggregation that selects the single update closest to its neighbours (Blanchard et al. 2017, "Machine learning with
/// adversaries: Byzantine tolerant gradient descent").
/// </summary>
/// <param name="hostile">The most hostile clients of a round, 0 or more.</param>
internal sealed class Krum(int hostile) : MultiKrum(hostile, selected: 1);
