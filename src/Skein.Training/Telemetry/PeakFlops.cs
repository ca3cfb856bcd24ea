using System.ComponentModel;
using System.Diagnostics;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Measures a device's peak matrix-multiplication throughput, the baseline against which training FLOP/s are compared.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public static class PeakFlops
{
    private const int ProcessorSize = 1024;
    private const int AcceleratorSize = 8192;
    private const int Products = 8;
    private const int Tries = 4;
    private static readonly TimeSpan Duration = TimeSpan.FromSeconds(0.5);

    /// <summary>
    /// Returns the peak FLOP/s of <paramref name="device"/>: the best of a few multiplications of square float32 matrices, using this
    /// process's threads. Other load on the machine lowers the result.
    /// </summary>
    public static double Measure(Device device)
    {
        ArgumentNullException.ThrowIfNull(device);
        using var noGradient = no_grad();
        using var scope = NewDisposeScope();
        int size = device.type == DeviceType.CPU ? ProcessorSize : AcceleratorSize;
        int products = device.type == DeviceType.CPU ? 1 : Products;
        Tensor left = ones([size, size], float32, device), right = ones_like(left);
        double shortest = double.PositiveInfinity;
        long start = Stopwatch.GetTimestamp();
        for (int tried = 0; tried < Tries && Stopwatch.GetElapsedTime(start) < Duration; tried++)
        {
            long begin = Stopwatch.GetTimestamp();
            for (int i = 0; i < products; i++)
            {
                using Tensor product = left.matmul(right);
                if (i < products - 1) continue;
                // An accelerator still works when the call has returned: reading a number waits for it.
                using Tensor first = product[0, 0];
                _ = first.item<float>();
            }

            shortest = Math.Min(shortest, Stopwatch.GetElapsedTime(begin).TotalSeconds);
        }

        return 2.0 * size * size * size * products / shortest;
    }
}
