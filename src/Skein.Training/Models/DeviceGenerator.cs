using Skein.Core;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Keeps the GPUs' random generators, which TorchSharp can seed but not read, in step with the CPU generator. Saving, restoring or
/// comparing the CPU generator then also covers dropout on a GPU.
/// </summary>
internal static class DeviceGenerator
{
    /// <summary>The calls that a message must advise, because the first seeds only the CPU.</summary>
    public const string SeedCalls = "torch.manual_seed(1), and for numbers from a GPU also torch.cuda.manual_seed_all(1),";

    private static Lock Seeding => HostProcess.GeneratorLock;

    /// <summary>Seeds the CPU and all GPUs, like PyTorch's <c>torch.manual_seed</c>. TorchSharp's version seeds only the CPU.</summary>
    public static void SeedAll(long seed)
    {
        using Lock.Scope locked = Seeding.EnterScope();
        random.manual_seed(seed).Dispose();
        SeedGpus(seed);
    }

    /// <summary>Seeds the generator of a tensor's device with the CPU generator's next number. Does nothing for CPU tensors.</summary>
    public static void Reseed(Tensor onDevice)
    {
        if (HostStaging.IsAddressable(onDevice)) return;
        using Lock.Scope locked = Seeding.EnterScope();
        SeedGpus(Draw());
    }

    /// <summary>Restores the CPU generator, and seeds the GPUs from it.</summary>
    public static void RestoreAll(Tensor state)
    {
        using Lock.Scope locked = Seeding.EnterScope();
        random.set_rng_state(state);
        FollowCpu();
    }

    /// <summary>Saves the CPU generator. Disposing the result restores it, and seeds the GPUs from it.</summary>
    public static IDisposable Preserve()
    {
        Tensor before = random.get_rng_state().DetachFromDisposeScope();
        return new OnDispose(() =>
        {
            using (before) RestoreAll(before);
        });
    }

    /// <summary>Seeds the GPUs from the state of the CPU generator, which stays unchanged.</summary>
    public static void FollowCpu()
    {
        if (!cuda.is_available()) return;
        using Lock.Scope locked = Seeding.EnterScope();
        using Tensor state = random.get_rng_state();
        // Differs from the seed of the next Reseed, which draws the same number.
        SeedGpus(Draw() + 1);
        random.set_rng_state(state);
    }

    private static long Draw()
    {
        using Tensor seed = randint(1L << 53, [1], int64, CPU);
        return seed.item<long>();
    }

    private static void SeedGpus(long seed)
    {
        if (cuda.is_available()) cuda.manual_seed_all(seed);
    }
}
