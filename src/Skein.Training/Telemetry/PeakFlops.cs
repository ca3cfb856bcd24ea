using System.Diagnostics;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Telemetry;

/// <summary>Measures a device's peak matrix-multiplication throughput, the baseline against which training FLOP/s are compared.</summary>
/// <remarks>
/// <para>
/// A job measures the peak after training, with square matrices of up to 8,192 rows in its precision. A float32 run on a GPU is measured in
/// TensorFloat-32 if it has <c>--tf32</c>. A CPU's peak is at least that of float32.
/// </para>
/// <para>
/// The utilization counts only the matrix products and convolutions of the forward and backward passes. Attention counts in full despite
/// its causal mask. The optimizer and recomputed activations do not count.
/// </para>
/// <para>
/// The measured peak is lower than the peak in the manufacturer's data sheet, so the utilization is higher than one that is computed from
/// the data sheet.
/// </para>
/// </remarks>
internal static class PeakFlops
{
    private const int SmallestSize = 256, ProcessorSize = 1024, LargestSize = 8192;

    // A row of products hides the latency of a GPU's launch and of the wait for it.
    private const int GpuProducts = 8;

    // The first try of a size loads its kernel and allocates its memory.
    private const int FewestTries = 2, MaxTries = 4;
    private static readonly TimeSpan TimePerSize = TimeSpan.FromSeconds(0.2), LongProduct = TimeSpan.FromMilliseconds(5);

    /// <summary>Returns the best FLOP/s of a few products of square matrices. Other load on the machine lowers the result.</summary>
    /// <remarks>On a GPU, float32 follows <c>backends.cuda.matmul.allow_tf32</c>.</remarks>
    internal static double Measure(Device device, ScalarType type)
    {
        if (device.type != DeviceType.CPU) return MeasureFrom(SmallestSize, device, type);

        // Convolutions always use oneDNN, and would exceed a peak of MKL's slower kernels.
        using OneDnnMatmul.Scope? products = OneDnnMatmul.OfProcess?.TurnOn();
        double single = MeasureFrom(ProcessorSize, device, ScalarType.Float32);
        // A processor without 16-bit arithmetic multiplies such matrices fastest by converting them.
        return type == ScalarType.Float32 ? single : Math.Max(single, MeasureFrom(SmallestSize, device, type));
    }

    /// <summary>Returns the best FLOP/s of growing matrices, given the time of one product of each size.</summary>
    /// <remarks>A fast device reaches its peak only on large matrices, on which a slow one would spend minutes.</remarks>
    internal static double Search(int firstSize, Func<int, TimeSpan> timeProduct)
    {
        double peak = 0;
        for (int size = firstSize; size <= LargestSize; size *= 2)
        {
            TimeSpan shortest = TimeSpan.MaxValue;
            long start = Stopwatch.GetTimestamp();
            for (int tries = 1; tries <= MaxTries; tries++)
            {
                TimeSpan time = timeProduct(size);
                if (time < shortest) shortest = time;
                if (tries >= FewestTries && Stopwatch.GetElapsedTime(start) > TimePerSize) break;
            }

            peak = Math.Max(peak, 2.0 * size * size * size / shortest.TotalSeconds);
            if (shortest >= LongProduct) break;
        }

        return peak;
    }

    private static double MeasureFrom(int firstSize, Device device, ScalarType type) =>
        Search(firstSize, size => TimeProduct(size, device, type));

    private static TimeSpan TimeProduct(int size, Device device, ScalarType type)
    {
        int products = device.type == DeviceType.CPU ? 1 : GpuProducts;
        using Tensor matrix = ones([size, size], type, device);
        // The layout of a linear layer, for which the libraries have their best kernels.
        using Tensor transposed = matrix.t();
        WaitFor(matrix);
        long begin = Stopwatch.GetTimestamp();
        for (int i = 1; i < products; i++) matrix.mm(transposed).Dispose();
        using Tensor product = matrix.mm(transposed);
        WaitFor(product);
        return Stopwatch.GetElapsedTime(begin) / products;
    }

    // An accelerator is still working when a call returns: reading a number waits for it.
    private static void WaitFor(Tensor matrix)
    {
        using Tensor first = matrix[0, 0];
        first.cpu().Dispose();
    }
}
