namespace Skein.Training;

/// <summary>
/// Gives each rank its own random numbers. It seeds every step anew, so that ranks differ even after a resume on another world size, or
/// after joining an elastic job, when they have no saved generator.
/// </summary>
internal sealed class RankSeedCallback(long seed) : ITrainerCallback
{
    public void OnStepStart(FitContext fit) => RankGenerator.Seed(fit.Strategy, (long)new SplitMix64(seed, fit.Position.TotalSteps).State);
}
