using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Training.Kernels.Cpu;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>The elementwise parts of a Muon step for float32 on CPUs, in one pass each, with the bits of the separate operators.</summary>
/// <remarks>No multiplication is fused with an addition, which only some CPUs could do.</remarks>
internal static unsafe class MomentumKernel
{
    /// <summary>Smaller momentum is flushed to zero before it becomes subnormal, and slow on a CPU.</summary>
    public const double SmallestMomentum = 1e-30;

    // The elements that a thread takes at a time.
    private const int Chunk = 4096;

    private static int Lanes => Vector<float>.Count;

    public static bool Suits(MatrixUpdate update)
    {
        long length = update.Parameter.numel();
        return IsPlain(update.Parameter) && IsPlain(update.Gradient) && (update.Momentum is null || IsPlain(update.Momentum));

        bool IsPlain(Tensor tensor) => FusedOptimizer.IsPlain(tensor, ScalarType.Float32, length);
    }

    /// <summary>Writes kept · momentum + (1 − kept) · gradient into a flat float32 tensor, from an offset on.</summary>
    public static void WriteDirection(MatrixUpdate update, double kept, Tensor flat, long offset)
    {
        float* direction = AddressOf(flat) + offset;
        float* gradient = AddressOf(update.Gradient);
        float* momentum = update.Momentum is null ? null : AddressOf(update.Momentum);
        ForEachChunk(update, (first, end) => Mix(direction, gradient, momentum, kept, first, end));
    }

    /// <summary>Decays the parameter, subtracts a contiguous orthogonalized direction from it, and advances the momentum.</summary>
    public static void Apply(MatrixUpdate update, Tensor orthogonalized, double kept)
    {
        float* values = AddressOf(update.Parameter);
        float* direction = AddressOf(orthogonalized);
        float* gradient = AddressOf(update.Gradient);
        float* momentum = AddressOf(update.EnsureMomentum());
        float decay = (float)update.Decay;
        float step = (float)-update.StepSize;
        ForEachChunk(update, (first, end) =>
        {
            Combine(values, values, decay, direction, step, first, end);
            Mix(momentum, gradient, momentum, kept, first, end);
            Flush(momentum, first, end);
        });
    }

    private static float* AddressOf(Tensor tensor) => (float*)BorrowedTensor.Address(tensor);

    private static void ForEachChunk(MatrixUpdate update, Action<long, long> body)
    {
        long length = update.Parameter.numel();
        FloatRows.Repeat((length + Chunk - 1) / Chunk, Chunk, chunk => body(chunk * Chunk, Math.Min(length, (chunk + 1) * Chunk)));
    }

    private static void Mix(float* target, float* gradient, float* momentum, double kept, long first, long end)
    {
        // Without momentum, a zero of the gradient's own sign is added.
        if (momentum is null) Combine(target, gradient, (float)(1 - kept), gradient, 0, first, end);
        else Combine(target, gradient, (float)(1 - kept), momentum, (float)kept, first, end);
    }

    // target = a · left + b · right
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Combine(float* target, float* left, float a, float* right, float b, long first, long end)
    {
        long i = first;
        for (; i + Lanes <= end; i += Lanes) ((Vector.Load(left + i) * a) + (Vector.Load(right + i) * b)).Store(target + i);
        for (; i < end; i++) target[i] = (left[i] * a) + (right[i] * b);
    }

    // Like hardshrink, it keeps NaN.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Flush(float* values, long first, long end)
    {
        var smallest = new Vector<float>((float)SmallestMomentum);
        long i = first;
        for (; i + Lanes <= end; i += Lanes)
        {
            Vector<float> some = Vector.Load(values + i);
            Vector.AndNot(some, Vector.LessThanOrEqual<float>(Vector.Abs(some), smallest)).Store(values + i);
        }

        for (; i < end; i++)
        {
            if (MathF.Abs(values[i]) <= (float)SmallestMomentum) values[i] = 0;
        }
    }
}
