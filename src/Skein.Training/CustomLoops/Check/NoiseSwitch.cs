using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Turns a program's noise off, so that every sample gets the same numbers on any rank. LibTorch's CPU generator draws only zeros until it
/// is seeded again: <c>randn</c> and <c>randint</c> return 0, and <c>randperm</c> keeps the order. Zeros from <c>rand</c> would make a
/// random mask hide the whole input, so <c>uniform_</c> and <c>bernoulli_</c> instead repeat one pattern along the last dimension.
/// </summary>
/// <remarks>
/// A GPU's other distributions still draw noise. A rejection sampler, like that of the gamma distribution, may never end.
/// </remarks>
internal static unsafe class NoiseSwitch
{
    // In the generator's serialized state, the Mersenne Twister's 624 words of 8 bytes follow its seed and position. Zeros stay zeros.
    private const int FirstByte = 24, ByteCount = 624 * 8;

    // Its multiples spread evenly over [0, 1).
    private const double GoldenRatio = 0.6180339887498949;

    private static OperatorKernels? kernels;

    public static void TurnOff()
    {
        using Tensor state = random.get_rng_state();
        state.bytes.Slice(FirstByte, ByteCount).Clear();
        random.set_rng_state(state);
        if (kernels is not null) return;
        // Every call passes this dispatch key on its way to a device, and these operators have no kernel there.
        kernels = new OperatorKernels("BackendSelect");
        kernels.Add("uniform_", &FillUniform);
        kernels.Add("bernoulli_.float", &FillBernoulli);
    }

    /// <summary>Restores LibTorch's own operators. The caller seeds the generator.</summary>
    public static void TurnOn()
    {
        kernels?.Dispose();
        kernels = null;
    }

    // uniform_(Tensor self, float from, float to, Generator? generator). Its result is self, which stays on the stack.
    [UnmanagedCallersOnly]
    private static void FillUniform(ulong* stack, ulong inputs, ulong outputs)
    {
        double from = BitConverter.UInt64BitsToDouble(stack[1]);
        double to = BitConverter.UInt64BitsToDouble(stack[2]);
        Fill(stack[0], pattern => from + (pattern * (to - from)));
    }

    // bernoulli_(Tensor self, float p, Generator? generator).
    [UnmanagedCallersOnly]
    private static void FillBernoulli(ulong* stack, ulong inputs, ulong outputs)
    {
        double probability = BitConverter.UInt64BitsToDouble(stack[1]);
        Fill(stack[0], pattern => pattern.lt(probability));
    }

    // The only dimension of a vector may be that of the samples.
    private static void Fill(ulong handle, Func<Tensor, Tensor> transform)
    {
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        using IDisposable noGradient = no_grad();
        Tensor target = OperatorKernels.Share(handle);
        long length = target.dim() > 1 ? target.shape[^1] : 1;
        Tensor pattern = (arange(1, length + 1, float64, CPU) * GoldenRatio).frac();
        target.copy_(transform(target.dim() == 0 ? pattern[0] : pattern));
    }
}
