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
    private static readonly TimeSpan Duration = TimeSpan.FromSeconds(0.5), ShortProduct = TimeSpan.FromMilliseconds(5);

    /// <summary>
    /// Returns the peak FLOP/s of <paramref name="device"/>: the best of a few multiplications of square float32 matrices, using this
    /// process's threads. Other load on the machine lowers the result.
    /// </summary>
    public static double Measure(Device device)
    {
        ArgumentNullException.ThrowIfNull(device);
        using var noGradient = no_grad();
        if (device.type == DeviceType.CPU) return Best(device, ProcessorSize, products: 1);

        // A fast GPU reaches its peak only on large matrices, on which a slow one would spend minutes. The first product warms it up.
        int size = ProcessorSize;
        Time(device, size, products: 1);
        while (size < AcceleratorSize && Time(device, size, products: 1) < ShortProduct) size *= 2;
        return Best(device, size, Products);
    }

    private static double Best(Device device, int size, int products)
    {
        double shortest = double.PositiveInfinity;
        long start = Stopwatch.GetTimestamp();
        for (int tried = 0; tried < Tries && Stopwatch.GetElapsedTime(start) < Duration; tried++)
        {
            shortest = Math.Min(shortest, Time(device, size, products).TotalSeconds);
        }

        return 2.0 * size * size * size * products / shortest;
    }

    private static TimeSpan Time(Device device, int size, int products)
    {
        using Tensor left = ones([size, size], float32, device), right = ones_like(left);
        long begin = Stopwatch.GetTimestamp();
        for (int i = 1; i < products; i++) left.mm(right).Dispose();
        // An accelerator is still working when the call returns: reading a number waits for it.
        using Tensor product = left.mm(right), first = product[0, 0];
        _ = first.item<float>();
        return Stopwatch.GetElapsedTime(begin);
    }
}
