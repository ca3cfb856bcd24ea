using Skein.Core.Numerics;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Gives each rank different random numbers, as for dropout. It reseeds before every step, so that the ranks differ even if they have no
/// saved generator state: after a resume with another world size, or after joining an elastic job.
/// </summary>
internal sealed class RankSeedCallback(long seed) : ITrainerCallback
{
    public void OnStepStart(FitContext fit) => RankGenerator.Seed(fit.Strategy, (long)new SplitMix64(seed, fit.Position.TotalSteps).State);
}
