using Skein.Core;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// The product of a few float32 rows with a float32 or bfloat16 matrix on the CPU, as in generating one token for each of several texts.
/// It reads the matrix once and in place, whereas a BLAS first copies it. Unlike a BLAS, it also gives a row the same bits in any batch.
/// </summary>
internal static class RowProducts
{
    /// <summary>The most rows that it takes while <see cref="IsPreferred"/>. A BLAS is faster for many more.</summary>
    public const int MaxRows = 32;

    // Otherwise it only saves widening a bfloat16 matrix for very few rows.
    private const int FewRows = 4;

    [ThreadStatic]
    private static bool isPreferred;

    /// <summary>Whether this thread is within <see cref="Prefer"/>.</summary>
    public static bool IsPreferred => isPreferred;

    /// <summary>Makes <see cref="HalfLinear"/> use it on this thread until the result is disposed. Gradients must be off.</summary>
    public static IDisposable Prefer()
    {
        bool before = isPreferred;
        isPreferred = true;
        return new OnDispose(() => isPreferred = before);
    }

    /// <summary>Returns whether it should multiply an input [..., inputs] and a weight [outputs, inputs].</summary>
    public static bool Suits(Tensor input, Tensor weight)
    {
        bool takesWeight = weight.dtype == ScalarType.BFloat16 || (isPreferred && weight.dtype == ScalarType.Float32);
        if (!takesWeight || weight is not { device_type: DeviceType.CPU, Dimensions: 2 } || !weight.is_contiguous()) return false;
        if (input is not { dtype: ScalarType.Float32, device_type: DeviceType.CPU, NumberOfElements: > 0 }) return false;
        long width = weight.size(1);
        return input.size(-1) == width && input.NumberOfElements / width <= (isPreferred ? MaxRows : FewRows);
    }

    /// <summary>Maps an input [..., inputs] and a weight [outputs, inputs] to [..., outputs].</summary>
    public static Tensor Multiply(Tensor input, Tensor weight)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor rows = input.reshape(-1, weight.size(1)).contiguous();
        Tensor output = empty([.. input.shape[..^1], weight.size(0)], float32, CPU);
        IParallelBody kernel = weight.dtype == ScalarType.Float32
            ? new RowKernel<float>(rows, weight, output)
            : new RowKernel<ushort>(rows, weight, output);
        IntraOpThreads.Run(kernel, weight.numel());
        return output.MoveToOuterDisposeScope();
    }
}
