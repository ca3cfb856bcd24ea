namespace Skein.Preprocessing.Images;

/// <summary>
/// Finds exact percentiles by radix selection, in three passes over values that need not be in memory together. A percentile between two
/// values is the one nearer the median, so that even a small image loses its hot pixel. NaN and infinite values do not count.
/// </summary>
/// <param name="percents">Each from 0 to 100.</param>
internal sealed class PercentileSearch(params double[] percents)
{
    private const int DigitBits = 11, Digits = 1 << DigitBits;
    private const uint Sign = 1u << 31;

    private readonly int[] counts = new int[percents.Length * Digits];
    private readonly long[] ranks = new long[percents.Length];
    private readonly ulong[] prefixes = new ulong[percents.Length];
    private int shift = 2 * DigitBits;
    private long total;

    /// <summary>The smallest value; infinite if there is none.</summary>
    public float Minimum { get; private set; } = float.PositiveInfinity;

    public float Maximum { get; private set; } = float.NegativeInfinity;

    public bool IsDone => shift < 0;

    /// <summary>A percentile, once the search <see cref="IsDone"/>; 0 if there are no values.</summary>
    public float this[int index] => total == 0 ? 0 : FromKey((uint)prefixes[index]);

    private bool IsFirstPass => shift == 2 * DigitBits;

    /// <summary>Adds values to the current pass, each a number of times.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<float> values, int times = 1)
    {
        if (IsFirstPass) AddExtremes(values, times);
        for (int target = 0; target < prefixes.Length; target++)
        {
            Span<int> histogram = counts.AsSpan(target * Digits, Digits);
            ulong prefix = prefixes[target];
            foreach (float value in values)
            {
                ulong leading = ToKey(value) >> shift;
                if (leading >> DigitBits == prefix && float.IsFinite(value)) histogram[(int)(leading % Digits)] += times;
            }
        }
    }

    public void EndPass()
    {
        for (int target = 0; target < prefixes.Length && total > 0; target++)
        {
            if (IsFirstPass) ranks[target] = FindRank(percents[target]);
            ReadOnlySpan<int> histogram = counts.AsSpan(target * Digits, Digits);
            int digit = 0;
            while (ranks[target] >= histogram[digit]) ranks[target] -= histogram[digit++];
            prefixes[target] = (prefixes[target] << DigitBits) | (uint)digit;
        }

        Array.Clear(counts);
        shift -= DigitBits;
    }

    // Keys have the order of their values.
    private static uint ToKey(float value)
    {
        int bits = BitConverter.SingleToInt32Bits(value);
        return (uint)(bits ^ (bits >> 31)) | (~(uint)bits & Sign);
    }

    private static float FromKey(uint key) => BitConverter.UInt32BitsToSingle(key >= Sign ? key ^ Sign : ~key);

    private long FindRank(double percent)
    {
        double place = percent / 100 * (total - 1);
        return (long)(percent < 50 ? Math.Ceiling(place) : Math.Floor(place));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void AddExtremes(ReadOnlySpan<float> values, int times)
    {
        foreach (float value in values)
        {
            if (!float.IsFinite(value)) continue;
            total += times;
            if (value < Minimum) Minimum = value;
            if (value > Maximum) Maximum = value;
        }
    }
}
