using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.Core.Compression.Codecs;

/// <summary>Computes the largest absolute value of a vector with SIMD. Quantizing codecs derive their scales from it.</summary>
internal static class Magnitude
{
    /// <summary>Returns the largest absolute value: 0 for no values, and NaN if any is NaN.</summary>
    /// <remarks>Without their signs, floats are ordered like their bits, and integer comparisons need no special cases for NaN.</remarks>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static float FindLargest(ReadOnlySpan<float> values)
    {
        ReadOnlySpan<Vector<int>> vectors = MemoryMarshal.Cast<float, Vector<int>>(values);
        var withoutSign = new Vector<int>(int.MaxValue);
        Vector<int> lanes = Vector<int>.Zero;
        foreach (Vector<int> bits in vectors) lanes = Vector.Max(lanes, bits & withoutSign);

        int largest = 0;
        for (int lane = 0; lane < Vector<int>.Count; lane++) largest = Math.Max(largest, lanes[lane]);
        foreach (float value in values[(vectors.Length * Vector<int>.Count)..])
        {
            largest = Math.Max(largest, BitConverter.SingleToInt32Bits(value) & int.MaxValue);
        }

        return BitConverter.Int32BitsToSingle(largest);
    }
}
