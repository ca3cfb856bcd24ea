using Skein.Federated;
using Skein.Jobs.Federated.Plan;

namespace Skein.Jobs.Federated;

/// <summary>The settings that determine the privacy cost of a run.</summary>
/// <param name="Rounds">The number of rounds.</param>
/// <param name="Fraction">The fraction of the clients that each round selects.</param>
/// <param name="Local">The local training, as the strategy has configured it.</param>
/// <param name="HasStatistics">Whether column statistics precede the rounds.</param>
/// <param name="ScoreSums">The number of noisy sums for a threshold and a score.</param>
internal sealed record RunShape(int Rounds, double Fraction, LocalTraining Local, bool HasStatistics = false, int ScoreSums = 0)
{
    /// <summary>The sizes by which <see cref="NoiseRule.DrownsScore"/> judges those sums; null to pay for them in any case.</summary>
    public (int Clients, double UnitsPerClient)? Scored { get; init; }
}
