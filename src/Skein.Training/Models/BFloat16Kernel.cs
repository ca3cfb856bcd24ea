using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The product of a few float32 rows with a bfloat16 matrix, as in generating a token. Its time goes into reading the matrix, so it widens
/// the elements in registers. The results do not depend on the number of threads.
/// </summary>
internal sealed unsafe class BFloat16Kernel(Tensor input, Tensor weight, Tensor output) : IParallelBody
{
    private const int MostRows = 4, MissingBits = 16;

    private readonly long rows = input.shape[0], width = weight.shape[1], outputs = weight.shape[0];
    private readonly float* inputs = (float*)BorrowedTensor.Address(input), results = (float*)BorrowedTensor.Address(output);
    private readonly ushort* weights = (ushort*)BorrowedTensor.Address(weight);

    public static bool Suits(Tensor input, Tensor weight) => input.shape is [> 0 and <= MostRows, var width] && width == weight.shape[1]
        && weight is { dtype: ScalarType.BFloat16, device_type: DeviceType.CPU } && input.device_type == DeviceType.CPU
        && weight.is_contiguous();

    /// <summary>Maps a contiguous input [rows, inputs] and a weight [outputs, inputs] to [rows, outputs].</summary>
    public static Tensor Product(Tensor input, Tensor weight)
    {
        Tensor output = empty(input.shape[0], weight.shape[0], float32, CPU);
        IntraOpThreads.Run(new BFloat16Kernel(input, weight, output), weight.numel());
        return output;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Run(int thread, int threads)
    {
        for (long at = outputs * thread / threads, end = outputs * (thread + 1) / threads; at < end; at++)
        {
            for (long row = 0; row < rows; row++) results[(row * outputs) + at] = Dot(inputs + (row * width), weights + (at * width));
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private float Dot(float* x, ushort* w)
    {
        Vector<float> first = default, second = default;
        long i = 0;
        for (; i <= width - Vector<ushort>.Count; i += Vector<ushort>.Count)
        {
            Vector.Widen(Vector.Load(w + i), out Vector<uint> low, out Vector<uint> high);
            first += Vector.AsVectorSingle(low << MissingBits) * Vector.Load(x + i);
            second += Vector.AsVectorSingle(high << MissingBits) * Vector.Load(x + i + Vector<float>.Count);
        }

        float sum = Vector.Sum(first + second);
        for (; i < width; i++) sum += BitConverter.Int32BitsToSingle(w[i] << MissingBits) * x[i];
        return sum;
    }
}
