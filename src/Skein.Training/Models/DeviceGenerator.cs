using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Derives the state of an accelerator's random generator, which TorchSharp can seed but not read, from the CPU generator. Saving,
/// restoring or comparing the CPU generator then also covers dropout on the accelerator.
/// </summary>
internal static class DeviceGenerator
{
    private static readonly Lock Seeding = new();

    /// <summary>Seeds the generator of a tensor's device with the CPU generator's next number. Does nothing for CPU tensors.</summary>
    public static void Reseed(Tensor onDevice)
    {
        if (HostStaging.IsAddressable(onDevice)) return;
        using Lock.Scope locked = Seeding.EnterScope();
        using Tensor seed = randint(1L << 53, [1], int64, CPU), state = random.get_rng_state();
        random.manual_seed(seed.item<long>()).Dispose();
        // manual_seed also seeds the CPU generator, which keeps only 32 bits: a chain of such seeds would soon repeat.
        random.set_rng_state(state);
    }
}
