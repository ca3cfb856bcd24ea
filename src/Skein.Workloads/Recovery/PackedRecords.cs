using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Packs records into 64-bit words for <see cref="KeptRecords{T}"/>. A record is its place, its length in words, and its fields. A field is
/// an array: its length in bytes, and its values.
/// </summary>
internal sealed class RecordWriter
{
    // 2 GiB.
    private const int MaxWords = 1 << 28;

    private readonly List<long> words = [];
    private int start;

    /// <summary>Whether a field did not fit, which makes the words unusable.</summary>
    public bool HasOverflowed { get; private set; }

    /// <summary>Starts a record. Its place selects its owner as a hash does, and is no lower than that of any record before it.</summary>
    public void Begin(ulong place)
    {
        start = words.Count;
        words.Add((long)place);
        words.Add(PackedRecord.HeaderWords);
    }

    public void Add<T>(ReadOnlySpan<T> field)
        where T : unmanaged
    {
        long bytes = (long)field.Length * Unsafe.SizeOf<T>();
        int first = words.Count + 1;
        long end = first + PackedRecord.CountWords(bytes);
        HasOverflowed |= end > MaxWords;
        if (HasOverflowed) return;
        words.Add(bytes);
        CollectionsMarshal.SetCount(words, (int)end);
        field.CopyTo(MemoryMarshal.Cast<long, T>(CollectionsMarshal.AsSpan(words)[first..]));
        words[start + 1] = end - start;
    }

    public long[] ToArray() => [.. words];
}

/// <summary>The record of a <see cref="RecordWriter"/> that begins at a position of its words.</summary>
internal readonly record struct PackedRecord(long[] Words, int Start)
{
    public const int HeaderWords = 2;

    public ulong Place => (ulong)Words[Start];

    public static long CountWords(long bytes) => (bytes + sizeof(long) - 1) / sizeof(long);

    public static IEnumerable<PackedRecord> Enumerate(long[] words)
    {
        for (int start = 0; start < words.Length; start += (int)words[start + 1]) yield return new(words, start);
    }

    /// <summary>Returns a field, by the order in which they were added.</summary>
    public ReadOnlySpan<T> Read<T>(int field)
        where T : unmanaged
    {
        int at = Start + HeaderWords;
        for (int skipped = 0; skipped < field; skipped++) at += 1 + (int)CountWords(Words[at]);
        ReadOnlySpan<long> padded = Words.AsSpan(at + 1, (int)CountWords(Words[at]));
        return MemoryMarshal.Cast<long, T>(padded)[..(int)(Words[at] / Unsafe.SizeOf<T>())];
    }
}
