using System.Runtime.InteropServices;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// Finds the frequent strings of a stream in bounded memory (Misra and Gries 1982, "Finding repeated elements"). Once there are more
/// distinct strings than <c>capacity</c>, the counts are too low and depend on the order, but every string that makes up more than
/// 1 / <c>capacity</c> of the stream is still present. Counting those again, with <see cref="Recount"/>, gives an exact result.
/// </summary>
/// <remarks>
/// A rank keeps 128 MiB of counts in memory, or 8 MiB per column. Further counts go to a temporary file in the cache's folder.
/// </remarks>
internal sealed class ValueCounts(int capacity = 1 << 16) : IMergeable
{
    private readonly Dictionary<string, long> counts = new(StringComparer.Ordinal);
    private bool isClosed;
    private long total;

    /// <summary>Whether <see cref="FindTopByCount"/> needs a second pass.</summary>
    public bool NeedsRecount { get; private set; }

    /// <summary>The counts, which are those of all strings unless it <see cref="NeedsRecount"/>.</summary>
    public IReadOnlyDictionary<string, long> All => counts;

    public void Add(ReadOnlySpan<char> value, long count = 1)
    {
        total += count;
        Dictionary<string, long>.AlternateLookup<ReadOnlySpan<char>> lookup = counts.GetAlternateLookup<ReadOnlySpan<char>>();
        if (isClosed && !lookup.ContainsKey(value)) return;
        CollectionsMarshal.GetValueRefOrAddDefault(lookup, value, out _) += count;
        if (counts.Count > 2 * capacity) Prune();
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(total);
        writer.Write(NeedsRecount);
        writer.Write(counts.Count);
        foreach ((string value, long count) in counts)
        {
            // As UTF-16, because a token may end in half of a surrogate pair.
            writer.Write(2 * value.Length);
            writer.Write(MemoryMarshal.AsBytes(value.AsSpan()));
            writer.Write(count);
        }
    }

    /// <summary>Adds the counts that <see cref="Write"/> wrote. The guarantee then holds for both streams together.</summary>
    public void Merge(BinaryReader other)
    {
        long both = total + other.ReadInt64();
        NeedsRecount |= other.ReadBoolean();
        for (int left = other.ReadInt32(); left > 0; left--)
        {
            Add(MemoryMarshal.Cast<byte, char>(other.ReadBytes(other.ReadInt32()).AsSpan()), other.ReadInt64());
        }

        total = both;
    }

    public long CountOf(string value) => counts[value];

    /// <summary>Returns an empty counter that counts only the strings that this one still holds.</summary>
    public ValueCounts Recount()
    {
        var again = new ValueCounts(capacity) { isClosed = true };
        foreach (string value in counts.Keys) again.counts[value] = 0;
        return again;
    }

    /// <summary>Returns up to <paramref name="limit"/> strings that occur at least so often, the most frequent first.</summary>
    public string[] FindTopByCount(int limit, long minimumCount)
    {
        // Applied with and without pruning, so that the result does not depend on whether there was any.
        long min = Math.Max(minimumCount, (total / capacity) + 1);
        return
        [
            .. counts.Where(entry => entry.Value >= min).OrderByDescending(static entry => entry.Value)
                .ThenBy(static entry => entry.Key, StringComparer.Ordinal).Take(limit).Select(static entry => entry.Key),
        ];
    }

    private void Prune()
    {
        NeedsRecount = true;
        long cut = counts.Values.OrderDescending().ElementAt(capacity);
        foreach (string value in counts.Keys.ToArray())
        {
            if ((counts[value] -= cut) <= 0) counts.Remove(value);
        }
    }
}
