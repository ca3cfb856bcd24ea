using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// A histogram of float32 values in bounded memory. It is exact up to <c>capacity</c> distinct values; beyond that, values that share
/// their leading bits share a bucket. Its content depends only on the values, not on their order or on how sketches were merged.
/// </summary>
internal sealed class NumberSketch(int capacity = 2048) : IMergeable
{
    /// <summary>The width, relative to their magnitude, below which a range of values is narrow.</summary>
    public const double NarrowestRange = 1e-5;

    // A hash table with linear probing, at most half full. A free slot has a count of 0.
    private Bucket[] slots = new Bucket[8];
    private int shift;

    /// <summary>The number of finite values.</summary>
    public long Count { get; private set; }

    /// <summary>The number of values that were NaN.</summary>
    public long Missing { get; private set; }

    /// <summary>The number of different values, up to about the capacity.</summary>
    public int Distinct { get; private set; }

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
    public void Add(float value) => Add(new ReadOnlySpan<float>(in value));

    /// <summary>Counts a finite value one or more times.</summary>
    public void Add(float value, long times)
    {
        Count += times;
        Minimum = Math.Min(Minimum, value);
        Maximum = Math.Max(Maximum, value);
        if (AddTo(OrderedBits(value) >> shift, times)) MakeRoom();
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<float> values)
    {
        Count += values.Length;
        foreach (float value in values)
        {
            if (!(value > Minimum && value < Maximum))
            {
                if (!float.IsFinite(value))
                {
                    Count--;
                    if (float.IsNaN(value)) Missing++;
                    continue;
                }

                Minimum = Math.Min(Minimum, value);
                Maximum = Math.Max(Maximum, value);
            }

            if (AddTo(OrderedBits(value) >> shift, 1)) MakeRoom();
        }
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(Missing);
        writer.Write(Minimum);
        writer.Write(Maximum);
        writer.Write(shift);
        writer.Write(Distinct);
        writer.Write(MemoryMarshal.AsBytes(Filled().AsSpan()));
    }

    /// <summary>Adds the values of a sketch that <see cref="Write"/> wrote.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Merge(BinaryReader other)
    {
        Missing += other.ReadInt64();
        Minimum = Math.Min(Minimum, other.ReadSingle());
        Maximum = Math.Max(Maximum, other.ReadSingle());
        int otherShift = other.ReadInt32();
        var buckets = new Bucket[other.ReadInt32()];
        other.BaseStream.ReadExactly(MemoryMarshal.AsBytes(buckets.AsSpan()));
        // Buckets arrive in the order of their hashes, and would pile up at the start of a smaller table.
        Rehash(Math.Max(slots.Length, (int)BitOperations.RoundUpToPowerOf2(2 * (uint)buckets.Length)), Math.Max(0, otherShift - shift));
        foreach (Bucket bucket in buckets)
        {
            Count += bucket.Count;
            if (AddTo(bucket.Key >> (shift - otherShift), bucket.Count)) MakeRoom();
        }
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
            quantiles[i] = fractions[i] switch { 0 => Minimum, 1 => Maximum, _ => buckets[bucket].Value };
        }

        return quantiles;
    }

    /// <summary>Returns whether two values are counted as one.</summary>
    public bool ShareBucket(float one, float other) => OrderedBits(one) >> shift == OrderedBits(other) >> shift;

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
        if (Distinct <= FewestInside) return null;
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

    /// <summary>Returns the different values in ascending order, with their counts.</summary>
    public (float Value, long Count)[] Buckets()
    {
        Bucket[] filled = Filled();
        uint[] keys = Array.ConvertAll(filled, static bucket => bucket.Key);
        Array.Sort(keys);
        return Array.ConvertAll(keys, key => (ValueOf(key), SlotOf(key).Count));
    }

    private Bucket[] Filled() => Array.FindAll(slots, static bucket => bucket.Count > 0);

    // A bucket stands for its middle, except the one that starts at 0, which is mostly zeros.
    private float ValueOf(uint key)
    {
        uint first = key << shift;
        return first == OrderedBits(0) ? 0 : Math.Clamp(FromOrderedBits(first | ((1u << shift) >> 1)), Minimum, Maximum);
    }

    // Fibonacci hashing spreads consecutive keys almost without collisions.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private ref Bucket SlotOf(uint key)
    {
        Bucket[] table = slots;
        int slot = (int)((key * 0x9E37_79B9 * (ulong)table.Length) >> 32);
        while (table[slot].Key != key && table[slot].Count > 0) slot = (slot + 1) & (table.Length - 1);
        return ref table[slot];
    }

    /// <summary>Returns whether the bucket is new.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private bool AddTo(uint key, long count)
    {
        ref Bucket bucket = ref SlotOf(key);
        if ((bucket.Count += count) > count) return false;
        bucket.Key = key;
        Distinct++;
        return true;
    }

    private void MakeRoom()
    {
        while (Distinct > capacity) Rehash(slots.Length, droppedBits: 1);
        if (2 * Distinct > slots.Length) Rehash(2 * slots.Length, droppedBits: 0);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Rehash(int length, int droppedBits)
    {
        Bucket[] old = slots;
        slots = new Bucket[length];
        Distinct = 0;
        shift += droppedBits;
        foreach (Bucket bucket in old)
        {
            if (bucket.Count > 0) AddTo(bucket.Key >> droppedBits, bucket.Count);
        }
    }

    [StructLayout(LayoutKind.Sequential, Pack = 4)]
    private record struct Bucket(uint Key, long Count);
}
