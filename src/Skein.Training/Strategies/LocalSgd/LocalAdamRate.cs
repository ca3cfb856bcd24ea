using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The learning rate at which ranks that each run Adam on a share of the batch keep the pace of one process.</summary>
/// <remarks>
/// Adam divides by the size of its gradients, and those of a share are noisier. The mean of N ranks' steps is therefore up to √N times
/// shorter than one process's step. The cube root is a compromise with the parameters whose gradients have little noise.
/// </remarks>
internal static class LocalAdamRate
{
    // Higher rates would let the ranks drift apart.
    private const double MaxFactor = 2;

    /// <summary>Returns the factor on one process's learning rate.</summary>
    public static double ComputeFactor(int ranks) => Math.Min(Math.Cbrt(ranks), MaxFactor);

    /// <summary>Applies that factor to Adam, AdamW or Muon until the result is disposed; returns null for any other.</summary>
    public static IDisposable? Raise(optim.Optimizer optimizer, int ranks)
    {
        if (optimizer is not (Adam or AdamW or Optimizers.Muon)) return null;
        (optim.ILearningRateController Group, double Rate)[] before =
            [.. optimizer.ParamGroups.Select(static group => (group, group.LearningRate))];
        foreach ((optim.ILearningRateController group, double rate) in before) group.LearningRate = rate * ComputeFactor(ranks);
        return new Core.OnDispose(() => Array.ForEach(before, static entry => entry.Group.LearningRate = entry.Rate));
    }
}
