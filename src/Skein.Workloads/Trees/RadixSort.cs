using System.Runtime.CompilerServices;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Workloads.Trees;

/// <summary>Sorts samples in linear time. .NET's own sort of floats is not precompiled, and ends before the JIT has optimized it.</summary>
internal static class RadixSort
{
    private const int DigitBits = 8, Digits = 1 << DigitBits;

    /// <summary>Sorts in ascending order. NaNs go to either end.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void Sort(Span<float> values, Span<float> scratch)
    {
        Span<int> starts = stackalloc int[Digits + 1];
        Span<float> source = values;
        Span<float> target = scratch[..values.Length];
        // An even number of passes ends in the first array.
        for (int shift = 0; shift < 32; shift += DigitBits)
        {
            starts.Clear();
            foreach (float value in source) starts[(byte)(NumberSketch.OrderedBits(value) >> shift) + 1]++;
            for (int digit = 1; digit < Digits; digit++) starts[digit] += starts[digit - 1];
            foreach (float value in source) target[starts[(byte)(NumberSketch.OrderedBits(value) >> shift)]++] = value;
            Span<float> emptied = source;
            source = target;
            target = emptied;
        }
    }
}
