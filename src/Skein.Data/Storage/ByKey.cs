using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;

namespace Skein.Data.Storage;

/// <summary>
/// An all-reduce over the rows that share a key. A rank sends each of its distinct keys to the key's owner (12 bytes) and receives the
/// result (4 bytes), so its time and memory follow its own rows, however skewed the keys are. All methods are collective.
/// </summary>
internal static class ByKey
{
    // Taking an eighth of the keys at a time keeps the buffers small.
    private const int Slices = 8, MaxUnsliced = 1 << 16;

    /// <summary>Replaces each value by the sum for its key, and returns the number of distinct keys on all ranks.</summary>
    public static long Sum(ReadingGroup group, ulong[] keys, int[] values) => Reduce(group, keys, values, isSum: true);

    /// <summary>Replaces each value by the least one of its key.</summary>
    public static void Min(ReadingGroup group, ulong[] keys, int[] values) => Reduce(group, keys, values, isSum: false);

    /// <summary>Returns the number of rows with each row's key.</summary>
    public static int[] Count(ReadingGroup group, ulong[] keys, out long distinct)
    {
        int[] counts = GC.AllocateUninitializedArray<int>(keys.Length);
        Array.Fill(counts, 1);
        distinct = Sum(group, keys, counts);
        return counts;
    }

    /// <summary>Returns the number of rows with each row's key, among each rank's rows from <paramref name="start"/> onwards.</summary>
    public static int[] CountFrom(ReadingGroup group, ulong[] keys, int start)
    {
        var counts = new int[keys.Length];
        counts.AsSpan(start).Fill(1);
        Sum(group, keys, counts);
        return counts;
    }

    /// <summary>Returns the most frequent values of all ranks, in that order; of equally frequent ones, the least comes first.</summary>
    public static T[] FindTopByCount<T>(
        ReadingGroup group, IEnumerable<T> values, Func<T, ulong> keyOf, int count, IComparer<T>? comparer = null)
        where T : notnull
    {
        KeyValuePair<T, int>[] own = group.Together(() => values.CountBy(static value => value).ToArray());
        int[] totals = Array.ConvertAll(own, static one => one.Value);
        Sum(group, Array.ConvertAll(own, one => keyOf(one.Key)), totals);
        KeyValuePair<T, int>[][] best = group.AllGather(Best(own.Select((one, at) => KeyValuePair.Create(one.Key, totals[at]))));
        return Array.ConvertAll(Best(best.SelectMany(static rank => rank).DistinctBy(static one => one.Key)), static one => one.Key);

        KeyValuePair<T, int>[] Best(IEnumerable<KeyValuePair<T, int>> all) =>
            [.. all.OrderByDescending(static one => one.Value).ThenBy(static one => one.Key, comparer).Take(count)];
    }

    /// <summary>Returns the global index of the first row with each row's key.</summary>
    public static int[] First(ReadingGroup group, ulong[] keys)
    {
        int[] rows = [.. Enumerable.Range((int)group.Starts(keys.Length)[group.Rank], keys.Length)];
        Min(group, keys, rows);
        return rows;
    }

    public static ulong[] KeysOf(int[] numbers) => Array.ConvertAll(numbers, static number => (ulong)number);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static long Reduce(ReadingGroup group, ulong[] keys, int[] values, bool isSum)
    {
        int mask = group.Total(keys.Length) / group.Size > MaxUnsliced ? Slices - 1 : 0;
        var slices = new byte[keys.Length];
        var sizes = new int[mask + 1];
        for (int row = 0; row < keys.Length; row++) sizes[slices[row] = (byte)((int)(SplitMix64.Hash(keys[row]) >> 32) & mask)]++;
        int[] rows = new int[sizes.Max() + 1], places = new int[rows.Length];
        Totals own = new(isSum), owned = group.Size == 1 ? own : new(isSum);
        long distinct = 0;
        for (int slice = 0; slice <= mask; slice++)
        {
            int count = 0;
            for (int row = 0; row < slices.Length; row++)
            {
                rows[count] = row;
                count += slices[row] == slice ? 1 : 0;
            }

            own.Clear(count);
            for (int at = 0; at < count; at++) places[at] = own.Add(new(SplitMix64.Hash(keys[rows[at]]), values[rows[at]]));
            Span<Entry> totals = own.Entries;
            if (group.Size > 1) AskOwners(group, totals, owned);
            for (int at = 0; at < count; at++) values[rows[at]] = totals[places[at]].Value;
            distinct += owned.Entries.Length;
        }

        return group.Total(distinct);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void AskOwners(ReadingGroup group, Span<Entry> entries, Totals owned)
    {
        var owners = new int[entries.Length];
        for (int at = 0; at < owners.Length; at++) owners[at] = group.OwnerOf(entries[at].Hash);
        var route = new Route(group, owners);
        Entry[] received = route.Send(entries.ToArray());
        var answers = new int[received.Length];
        owned.Clear(received.Length);
        for (int at = 0; at < answers.Length; at++) answers[at] = owned.Add(received[at]);
        foreach (ref int answer in answers.AsSpan()) answer = owned.Entries[answer].Value;
        answers = route.Return(answers);
        for (int at = 0; at < answers.Length; at++) entries[at].Value = answers[at];
    }

    [StructLayout(LayoutKind.Sequential, Pack = 4)]
    private record struct Entry(ulong Hash, int Value);

    /// <summary>A hash table with linear probing, whose entries stay in the order of their arrival.</summary>
    private sealed class Totals(bool isSum)
    {
        private Entry[] entries = [];

        // An entry's index plus 1, or 0 if the slot is free.
        private int[] slots = [];
        private int count;

        public Span<Entry> Entries => entries.AsSpan(0, count);

        public void Clear(int capacity)
        {
            count = 0;
            Array.Clear(slots);
            if (capacity <= entries.Length) return;
            entries = new Entry[BitOperations.RoundUpToPowerOf2((uint)capacity)];
            slots = new int[2L * entries.Length];
        }

        /// <summary>Returns the index of the entry with the same hash.</summary>
        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        public int Add(Entry entry)
        {
            int mask = slots.Length - 1, slot = (int)entry.Hash & mask;
            for (; slots[slot] != 0; slot = (slot + 1) & mask)
            {
                ref Entry known = ref entries[slots[slot] - 1];
                if (known.Hash != entry.Hash) continue;
                known.Value = isSum ? known.Value + entry.Value : Math.Min(known.Value, entry.Value);
                return slots[slot] - 1;
            }

            (entries[count], slots[slot]) = (entry, count + 1);
            return count++;
        }
    }
}
