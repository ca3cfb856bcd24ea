namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Exact order statistics of the numbers of all ranks, which each keep and sort their own. Collective.</summary>
internal sealed class SortedValues
{
    private readonly ReadingGroup group;
    private readonly ulong[] sorted;

    public SortedValues(ReadingGroup group, double[] own)
    {
        this.group = group;
        Count = group.Total(own.Length);
        sorted = Array.ConvertAll(own, OrderedBits);
        group.Together(() => Array.Sort(sorted));
    }

    public long Count { get; }

    public double this[long position] => ValueOf(At(position).Bits);

    /// <summary>Returns an integer that sorts as the value does. Adding 0 turns -0 into 0.</summary>
    public static ulong OrderedBits(double value)
    {
        long bits = BitConverter.DoubleToInt64Bits(value + 0);
        return (ulong)(bits ^ ((bits >> 63) | long.MinValue));
    }

    public int OwnBefore(ulong bits)
    {
        int low = 0;
        int high = sorted.Length;
        while (low < high)
        {
            int middle = (low + high) >>> 1;
            if (sorted[middle] < bits) low = middle + 1;
            else high = middle;
        }

        return low;
    }

    /// <summary>Finds the value at a position among all sorted values, one byte per round, and the positions that have it.</summary>
    public (ulong Bits, long Start, long End) At(long position)
    {
        ulong bits = 0;
        long start = 0;
        long end = Count;
        var before = new long[256];
        for (int shift = 56; shift >= 0; shift -= 8)
        {
            for (int next = 0; next < before.Length; next++) before[next] = OwnBefore(bits | ((ulong)(uint)next << shift));
            group.Sum(before);
            int digit = Array.FindLastIndex(before, count => count <= position);
            bits |= (ulong)(uint)digit << shift;
            start = before[digit];
            if (digit + 1 < before.Length) end = before[digit + 1];
        }

        return (bits, start, end);
    }

    /// <summary>Returns so many of the least and of the greatest different values, in order; all of them if there are no more.</summary>
    public double[] Ends(int count)
    {
        return Array.ConvertAll(EndsOf([.. group.Concat(EndsOf(sorted)).Order()]), ValueOf);

        ulong[] EndsOf(ulong[] all)
        {
            ulong[] distinct = [.. all.Where((bits, at) => at == 0 || bits != all[at - 1])];
            return distinct.Length <= 2 * count ? distinct : [.. distinct[..count], .. distinct[^count..]];
        }
    }

    private static double ValueOf(ulong bits) => BitConverter.UInt64BitsToDouble(bits >> 63 == 1 ? bits ^ (1UL << 63) : ~bits);
}
