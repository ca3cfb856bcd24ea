using System.Runtime.CompilerServices;
using Skein.Core.Numerics;

namespace Skein.Data.Tables.Inference;

/// <summary>
/// Counts distinct values exactly up to a capacity, and beyond it from those whose hashes start with zeros. The result does not depend on
/// the order of the values.
/// </summary>
internal sealed class DistinctSample(int capacity)
{
    private readonly HashSet<ulong> hashes = [];

    // Hashes that are known to repeat, by their low bits. They spare a column of few values the set.
    private readonly ulong[] repeats = new ulong[1 << int.Log2(capacity)];
    private int level;
    private ulong minRepeat = ulong.MaxValue;

    public long Count => (long)hashes.Count << level;

    public bool IsUnique => minRepeat == ulong.MaxValue || !IsSampled(minRepeat);

    /// <summary>Returns the FNV-1a hash of a text, which is the same in every process.</summary>
    public static ulong HashText(ReadOnlySpan<char> text)
    {
        ulong hash = 14695981039346656037;
        foreach (char next in text) hash = (hash ^ next) * 1099511628211;
        return hash;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Add(ulong value, bool isRepeated)
    {
        ulong hash = SplitMix64.Hash(value);
        if (IsSampled(hash) && repeats[(int)hash & (repeats.Length - 1)] != ~hash) Sample(hash, isRepeated);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<ulong> values)
    {
        foreach (ulong value in values) Add(value, isRepeated: false);
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(level);
        writer.Write(minRepeat);
        writer.Write(hashes.Count);
        foreach (ulong hash in hashes) writer.Write(hash);
    }

    public void Merge(BinaryReader reader)
    {
        Thin(Math.Max(level, reader.ReadInt32()));
        minRepeat = Math.Min(minRepeat, reader.ReadUInt64());
        for (int count = reader.ReadInt32(); count > 0; count--)
        {
            if (reader.ReadUInt64() is var hash && IsSampled(hash)) Sample(hash, isRepeated: false);
        }
    }

    private void Sample(ulong hash, bool isRepeated)
    {
        if (!hashes.Add(hash) || isRepeated)
        {
            (minRepeat, repeats[(int)hash & (repeats.Length - 1)]) = (Math.Min(minRepeat, hash), ~hash);
        }

        while (hashes.Count > capacity) Thin(level + 1);
    }

    private void Thin(int zeros)
    {
        level = zeros;
        hashes.RemoveWhere(kept => !IsSampled(kept));
    }

    private bool IsSampled(ulong hash) => hash <= ulong.MaxValue >> level;
}
