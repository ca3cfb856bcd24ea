using Skein.Core;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LocalUpdates;

/// <summary>
/// Raises Adam's learning rate under local SGD, so that N ranks with small local batches learn as fast as one process with the global
/// batch.
/// </summary>
/// <remarks>
/// Adam divides by the magnitude of its gradients, and a local batch's gradients are noisier. The mean of N ranks' steps is therefore up to
/// √N times shorter than one process's step. The cube root is a compromise, because some parameters' gradients have little noise.
/// </remarks>
internal static class LocalAdamRate
{
    // Higher rates would let the ranks drift apart.
    private const double MaxFactor = 2;

    /// <summary>Returns the factor on one process's learning rate.</summary>
    public static double ComputeFactor(int ranks) => Math.Min(Math.Cbrt(ranks), MaxFactor);

    /// <summary>
    /// Multiplies the learning rates of Adam, AdamW or Muon by the factor, until the result is disposed. Returns null for other optimizers.
    /// </summary>
    public static IDisposable? Raise(optim.Optimizer optimizer, int ranks)
    {
        if (optimizer is not (Adam or AdamW or Muon)) return null;
        (optim.ILearningRateController Group, double Rate)[] originalRates =
            [.. optimizer.ParamGroups.Select(static group => (group, group.LearningRate))];
        foreach ((optim.ILearningRateController group, double rate) in originalRates) group.LearningRate = rate * ComputeFactor(ranks);
        return new OnDispose(() => Array.ForEach(originalRates, static entry => entry.Group.LearningRate = entry.Rate));
    }
}
