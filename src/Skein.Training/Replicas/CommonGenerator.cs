using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Temporarily gives all ranks the same random numbers, for example to initialize a layer added during training. For per-rank random
/// numbers, see <see cref="RankGenerator"/>.
/// </summary>
public static class CommonGenerator
{
    /// <summary>
    /// Seeds LibTorch's process-wide generator so that all ranks draw the same numbers. Disposing the result restores the previous state.
    /// </summary>
    /// <param name="seed">The same on every rank, from 0.</param>
    public static IDisposable Use(long seed)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(seed);
        Tensor before = random.get_rng_state().DetachFromDisposeScope();
        random.manual_seed(seed);
        return new Restoring(before);
    }

    private sealed class Restoring(Tensor before) : IDisposable
    {
        public void Dispose()
        {
            if (before.IsInvalid) return;
            random.set_rng_state(before);
            before.Dispose();
        }
    }
}
