using System.Buffers;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Data.Preprocessing;

/// <summary>
/// A histogram of float32 values in bounded memory. It is exact up to <c>capacity</c> distinct values; beyond that, values that share
/// their leading bits share a bucket. Its content depends only on the values, not on their order or on how sketches were merged.
/// </summary>
internal sealed class NumberSketch(int capacity = 2048)
{
    /// <summary>The width, relative to their magnitude, below which a range of values is narrow.</summary>
    public const double NarrowestRange = 1e-5;

    private Dictionary<uint, long> counts = [];
    private int shift;

    /// <summary>The number of finite values.</summary>
    public long Count { get; private set; }

    /// <summary>The number of values that were NaN.</summary>
    public long Missing { get; private set; }

    /// <summary>The number of different values, up to about the capacity.</summary>
    public int Distinct => counts.Count;

    public float Minimum { get; private set; } = float.PositiveInfinity;

    public float Maximum { get; private set; } = float.NegativeInfinity;

    /// <summary>Maps a float to an integer of the same order.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static uint OrderedBits(float value)
    {
        uint bits = BitConverter.SingleToUInt32Bits(value + 0f);    // the sum turns -0 into 0
        return bits ^ ((uint)((int)bits >> 31) | 0x8000_0000);
    }

    /// <summary>The inverse of <see cref="OrderedBits"/>.</summary>
    public static float FromOrderedBits(uint bits) => BitConverter.UInt32BitsToSingle((int)bits < 0 ? bits & 0x7FFF_FFFF : ~bits);

    /// <summary>Counts a value. Infinities are left out, since they would decide every scale.</summary>
    public void Add(float value)
    {
        if (float.IsNaN(value)) Missing++;
        if (!float.IsFinite(value)) return;
        Count++;
        (Minimum, Maximum) = (Math.Min(Minimum, value), Math.Max(Maximum, value));
        CollectionsMarshal.GetValueRefOrAddDefault(counts, OrderedBits(value) >> shift, out _)++;
        while (counts.Count > capacity) Coarsen();
    }

    /// <summary>Counts many values. Those inside the range so far are first counted in an array, which is faster than hashing.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<float> values)
    {
        const int MostBucketsPerValue = 8;
        (float low, float high, int bits) = (Minimum, Maximum, shift);
        uint first = OrderedBits(low) >> bits, last = OrderedBits(high) >> bits;
        if (Count == 0 || last - first >= (long)MostBucketsPerValue * values.Length)
        {
            foreach (float value in values) Add(value);
            return;
        }

        int[] rented = ArrayPool<int>.Shared.Rent((int)(last - first + 1));
        Span<int> buckets = rented.AsSpan(0, (int)(last - first + 1));
        buckets.Clear();
        foreach (float value in values)
        {
            if (value > low && value < high) buckets[(int)((OrderedBits(value) >> bits) - first)]++;
            else Add(value);
        }

        for (int at = 0; at < buckets.Length; at++)
        {
            if (buckets[at] == 0) continue;
            Count += buckets[at];
            CollectionsMarshal.GetValueRefOrAddDefault(counts, (first + (uint)at) >> (shift - bits), out _) += buckets[at];
        }

        ArrayPool<int>.Shared.Return(rented);
        while (counts.Count > capacity) Coarsen();
    }

    public void Merge(NumberSketch other)
    {
        (Count, Missing) = (Count + other.Count, Missing + other.Missing);
        (Minimum, Maximum) = (Math.Min(Minimum, other.Minimum), Math.Max(Maximum, other.Maximum));
        while (shift < other.shift) Coarsen();
        foreach ((uint key, long count) in other.counts)
        {
            CollectionsMarshal.GetValueRefOrAddDefault(counts, key >> (shift - other.shift), out _) += count;
        }

        while (counts.Count > capacity) Coarsen();
    }

    /// <summary>Returns the values at the given ascending fractions, each from 0 to 1. There must be a value.</summary>
    public float[] Quantiles(params ReadOnlySpan<double> fractions)
    {
        (float Value, long Count)[] buckets = Buckets();
        var quantiles = new float[fractions.Length];
        int bucket = 0;
        long below = 0;
        for (int i = 0; i < fractions.Length; i++)
        {
            long rank = (long)Math.Round(fractions[i] * (Count - 1));
            while (below + buckets[bucket].Count <= rank) below += buckets[bucket++].Count;
            quantiles[i] = fractions[i] == 0 ? Minimum : fractions[i] == 1 ? Maximum : buckets[bucket].Value;
        }

        return quantiles;
    }

    /// <summary>Returns the mean and the standard deviation of the buckets. There must be a value.</summary>
    public (double Mean, double Deviation) Moments()
    {
        (float Value, long Count)[] buckets = Buckets();
        double mean = buckets.Sum(static bucket => (double)bucket.Value * bucket.Count) / Count;
        return (mean, Math.Sqrt(buckets.Sum(bucket => Math.Pow(bucket.Value - mean, 2) * bucket.Count) / Count));
    }

    /// <summary>
    /// Finds the few values that are <paramref name="gap"/> times as far from the middle as all others. Each distinct value counts once, so
    /// a placeholder is found however many rows have it.
    /// </summary>
    /// <returns>The range of the other values, and the number of rows outside it; null if there are none.</returns>
    public (float Low, float High, long Outside)? FindBulk(double gap)
    {
        const int FewestInside = 5;
        if (counts.Count <= FewestInside) return null;
        (float Value, long Count)[] buckets = Buckets();
        double middle = buckets[buckets.Length / 2].Value;
        buckets = [.. buckets.OrderBy(Distance)];
        for (int inside = Math.Max(FewestInside, buckets.Length - Math.Max(3, buckets.Length / 100)); inside < buckets.Length; inside++)
        {
            if (Distance(buckets[inside]) <= gap * Distance(buckets[inside - 1])) continue;
            float[] values = [.. buckets.Take(inside).Select(static bucket => bucket.Value)];
            return (values.Min(), values.Max(), buckets.Skip(inside).Sum(static bucket => bucket.Count));
        }

        return null;

        double Distance((float Value, long Count) bucket) => Math.Abs(bucket.Value - middle);
    }

    /// <summary>Returns whether nearly no value is negative, and the upper tail is so many times as long as the lower one.</summary>
    public bool IsSkewed(double ratio) =>
        Quantiles(0.05, 0.5, 0.95) is [>= 0 and var low, var median, var high] && (double)high - median > ratio * ((double)median - low);

    /// <summary>Returns whether float32 has fewer than about 100 values between the first and the last decile.</summary>
    public bool IsNarrow() => Quantiles(0.1, 0.9) is [var low, var high] && (double)high - low < NarrowestRange * Math.Abs(low);

    private (float Value, long Count)[] Buckets() =>
        [.. counts.OrderBy(static entry => entry.Key).Select(entry => (ValueOf(entry.Key), entry.Value))];

    // A bucket stands for its middle, except the one that starts at 0, which is mostly zeros.
    private float ValueOf(uint key)
    {
        uint first = key << shift;
        return first == OrderedBits(0) ? 0 : Math.Clamp(FromOrderedBits(first | ((1u << shift) >> 1)), Minimum, Maximum);
    }

    private void Coarsen()
    {
        var coarser = new Dictionary<uint, long>(capacity + 1);
        foreach ((uint key, long count) in counts) CollectionsMarshal.GetValueRefOrAddDefault(coarser, key >> 1, out _) += count;
        counts = coarser;
        shift++;
    }
}
