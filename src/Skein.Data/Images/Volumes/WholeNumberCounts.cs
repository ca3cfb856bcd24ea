using System.Runtime.CompilerServices;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>The histogram of a volume of 16-bit numbers, as most scans are. It gives their percentiles in a single pass.</summary>
internal sealed class WholeNumberCounts
{
    private const int Lowest = short.MinValue, Numbers = ushort.MaxValue - Lowest + 1;

    private readonly int[] counts = new int[Numbers];

    /// <summary>Returns null if the volume has other values, or too few to gain from it.</summary>
    /// <param name="volume">The volume.</param>
    /// <param name="buffer">Room for one slice.</param>
    public static WholeNumberCounts? TryCount(ImageVolume volume, Span<float> buffer)
    {
        if ((long)volume.Slices * buffer.Length < Numbers) return null;
        var histogram = new WholeNumberCounts();
        for (int slice = 0; slice < volume.Slices; slice++)
        {
            volume.ReadValues(slice, buffer);
            if (!TryAdd(buffer, histogram.counts)) return null;
        }

        return histogram;
    }

    /// <summary>Runs all passes of a search.</summary>
    public void Complete(PercentileSearch search)
    {
        for (; !search.IsDone; search.EndPass())
        {
            for (int at = 0; at < counts.Length; at++)
            {
                if (counts[at] > 0) search.Add([at + Lowest], counts[at]);
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static bool TryAdd(ReadOnlySpan<float> values, Span<int> counts)
    {
        foreach (float value in values)
        {
            int whole = float.ConvertToIntegerNative<int>(value);
            if (whole != value || (uint)(whole - Lowest) >= (uint)counts.Length) return false;
            counts[whole - Lowest]++;
        }

        return true;
    }
}
