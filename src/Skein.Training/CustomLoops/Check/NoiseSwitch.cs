using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Turns a program's noise off, by making LibTorch's CPU generator draw only zeros until it is seeded again. Every sample then gets the
/// same numbers on any rank: <c>rand</c> and <c>randn</c> return 0, and <c>randperm</c> keeps the order.
/// </summary>
/// <remarks>
/// A GPU's generator and some kernels of MKL still draw noise. A rejection sampler, like that of the gamma distribution, may never end.
/// </remarks>
internal static class NoiseSwitch
{
    // In the generator's serialized state, the Mersenne Twister's 624 words of 8 bytes follow its seed and position. Zeros stay zeros.
    private const int FirstByte = 24, ByteCount = 624 * 8;

    public static void TurnOff()
    {
        using Tensor state = random.get_rng_state();
        state.bytes.Slice(FirstByte, ByteCount).Clear();
        random.set_rng_state(state);
    }
}
