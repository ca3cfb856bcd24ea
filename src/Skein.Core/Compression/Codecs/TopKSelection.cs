using System.Buffers;
using System.Numerics;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// Selects the k values of largest magnitude, like <c>torch.topk</c> on absolute values, in little more than one pass over memory. The
/// result lives in pooled arrays, and is valid until it is disposed.
/// </summary>
/// <remarks>
/// The "threshold" is the k-th largest magnitude. (1) Two quantiles of a small sample bound it with near certainty (Floyd and Rivest 1975,
/// "Expected time bounds for selection"). (2) One pass collects the values that reach the lower bound; if those are too few, a second pass
/// collects all nonzero values. (3) Quickselect finds the exact threshold among the few candidates between the bounds.
/// </remarks>
internal readonly ref struct TopKSelection : IDisposable
{
    private const int LargestSample = 1 << 14;
    private const int ValuesPerSample = 64;
    private const uint MagnitudeMask = 0x7FFF_FFFF;

    private readonly int[] indices;
    private readonly uint[] bits;
    private readonly int count;

    /// <summary>
    /// Selects the <paramref name="wanted"/> values of largest magnitude. Ties at the threshold go to the lowest indices. Zeros are never
    /// selected.
    /// </summary>
    public TopKSelection(ReadOnlySpan<float> values, int wanted)
    {
        // The arrays are padded, because a SIMD store writes a full vector however few of its lanes are selected.
        indices = ArrayPool<int>.Shared.Rent(values.Length + Vector512<uint>.Count);
        bits = ArrayPool<uint>.Shared.Rent(values.Length + Vector512<uint>.Count);
        if (wanted == 0) return;
        uint[] scratch = ArrayPool<uint>.Shared.Rent(Math.Max(values.Length, LargestSample));
        // The magnitudes of finite floats are ordered like their bits, so they are compared as integers.
        ReadOnlySpan<uint> valueBits = MemoryMarshal.Cast<float, uint>(values);
        (uint lower, uint upper) = EstimateThresholdBounds(valueBits, wanted, scratch);
        count = Collect(valueBits, lower);
        if (count < wanted && lower > 1)
        {
            count = Collect(valueBits, 1);
            upper = lower - 1;
        }

        if (count > wanted) count = TrimToLargest(wanted, upper, scratch);
        ArrayPool<uint>.Shared.Return(scratch);
    }

    /// <summary>The indices of the selected values, in ascending order.</summary>
    public ReadOnlySpan<int> Indices => indices.AsSpan(0, count);

    /// <summary>The selected values; the caller may overwrite them.</summary>
    public Span<float> Values => MemoryMarshal.Cast<uint, float>(bits.AsSpan(0, count));

    public void Dispose()
    {
        ArrayPool<int>.Shared.Return(indices);
        ArrayPool<uint>.Shared.Return(bits);
    }

    /// <summary>Returns bounds that very likely enclose the threshold. The lower bound is at least 1, which excludes zeros.</summary>
    private static (uint Lower, uint Upper) EstimateThresholdBounds(ReadOnlySpan<uint> valueBits, int wanted, Span<uint> scratch)
    {
        Span<uint> sample = scratch[..Math.Min(valueBits.Length / ValuesPerSample, LargestSample)];
        if (sample.IsEmpty) return (1, MagnitudeMask);
        int stride = valueBits.Length / sample.Length;
        for (int i = 0; i < sample.Length; i++) sample[i] = valueBits[(int)(((long)i * stride) + (i * 7919L % stride))] & MagnitudeMask;

        // The threshold's position in the sorted sample is nearly Poisson distributed. Allow four standard deviations, plus a constant for
        // small counts.
        double rank = (double)wanted / valueBits.Length * sample.Length;
        double margin = (4 * Math.Sqrt(rank)) + 8;
        int low = (int)(rank + margin), high = (int)(rank - margin);
        if (low >= sample.Length) return (1, MagnitudeMask);
        uint lower = NthLargest(sample, low);
        uint upper = high < 1 ? MagnitudeMask : NthLargest(sample[..low], high);
        return (Math.Max(1, lower), upper);
    }

    /// <summary>Collects the values whose magnitude is at least <paramref name="bound"/>.</summary>
    /// <returns>The number of collected values.</returns>
    private int Collect(ReadOnlySpan<uint> valueBits, uint bound)
    {
        int collected = 0, i = 0;
        if (Avx512F.IsSupported)
        {
            for (; i <= valueBits.Length - Vector512<uint>.Count; i += Vector512<uint>.Count)
            {
                Vector512<uint> next = Vector512.Create(valueBits[i..]);
                Vector512<uint> reached = Vector512.GreaterThanOrEqual(next & Vector512.Create(MagnitudeMask), Vector512.Create(bound));
                Avx512F.Compress(Vector512<uint>.Zero, reached, next).CopyTo(bits, collected);
                Avx512F.Compress(Vector512<int>.Zero, reached.AsInt32(), Vector512<int>.Indices + Vector512.Create(i))
                    .CopyTo(indices, collected);
                collected += BitOperations.PopCount(reached.ExtractMostSignificantBits());
            }
        }

        // Branch-free, because a branch on the values could not be predicted.
        for (; i < valueBits.Length; i++)
        {
            bits[collected] = valueBits[i];
            indices[collected] = i;
            collected += (valueBits[i] & MagnitudeMask) >= bound ? 1 : 0;
        }

        return collected;
    }

    /// <summary>Keeps the <paramref name="wanted"/> largest of the collected values, in index order, and returns their number.</summary>
    private int TrimToLargest(int wanted, uint upper, Span<uint> scratch)
    {
        // Search for the threshold only on the side of the upper bound where it lies.
        int collected = count, above = 0;
        for (int i = 0; i < collected; i++) above += (bits[i] & MagnitudeMask) > upper ? 1 : 0;
        bool isAbove = above >= wanted;
        int between = 0;
        for (int i = 0; i < collected; i++)
        {
            uint magnitude = bits[i] & MagnitudeMask;
            scratch[between] = magnitude;
            between += (magnitude > upper) == isAbove ? 1 : 0;
        }

        uint threshold = NthLargest(scratch[..between], isAbove ? wanted : wanted - above);
        // Select every value above the threshold, and as many at the threshold as are still needed.
        int tiesToSelect = wanted;
        for (int i = 0; i < collected; i++) tiesToSelect -= (bits[i] & MagnitudeMask) > threshold ? 1 : 0;
        int selected = 0;
        for (int i = 0; i < collected; i++)
        {
            uint magnitude = bits[i] & MagnitudeMask;
            bits[selected] = bits[i];
            indices[selected] = indices[i];
            if (magnitude == threshold) selected += tiesToSelect-- > 0 ? 1 : 0;
            else selected += magnitude > threshold ? 1 : 0;
        }

        return selected;
    }

    /// <summary>
    /// Returns the n-th largest number, counting from 1, by quickselect (Hoare 1961, "Find"). It moves the n largest of
    /// <paramref name="numbers"/> to the front.
    /// </summary>
    private static uint NthLargest(Span<uint> numbers, int n)
    {
        int low = 0, high = numbers.Length - 1, wanted = n - 1;
        while (low < high)
        {
            uint pivot = Median(numbers[low], numbers[low + ((high - low) / 2)], numbers[high]);
            int i = low, j = high;
            while (i <= j)
            {
                while (numbers[i] > pivot) i++;
                while (numbers[j] < pivot) j--;
                if (i > j) break;
                (numbers[i], numbers[j]) = (numbers[j], numbers[i]);
                i++;
                j--;
            }

            if (wanted <= j) high = j;
            else if (wanted >= i) low = i;
            else return pivot;
        }

        return numbers[wanted];
    }

    private static uint Median(uint a, uint b, uint c) => Math.Max(Math.Min(a, b), Math.Min(Math.Max(a, b), c));
}
