namespace Skein.Training.Replication;

/// <summary>
/// Temporarily gives all ranks the same random numbers, for example to initialize a layer added during training. For per-rank random
/// numbers, see <see cref="RankGenerator"/>.
/// </summary>
internal static class CommonGenerator
{
    /// <summary>
    /// Seeds the generators of the CPU and the GPUs so that all ranks draw the same numbers. Disposing the result restores the CPU
    /// generator, and seeds the GPUs from it.
    /// </summary>
    /// <param name="seed">The same on every rank, from 0.</param>
    public static IDisposable Use(long seed)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(seed);
        IDisposable preserved = DeviceGenerator.Preserve();
        DeviceGenerator.SeedAll(seed);
        return preserved;
    }
}
