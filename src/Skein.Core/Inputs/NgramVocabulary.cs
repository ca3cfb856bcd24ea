using System.Buffers;
using System.Numerics;

namespace Skein.Data;

/// <summary>Finds the known n-grams of a text. An n-gram's id is its index plus 1, and 0 is padding. Thread-safe.</summary>
internal sealed class NgramVocabulary
{
    /// <summary>The <c>type</c> of a text column with n-grams in <c>model.json</c>. Earlier releases refuse it.</summary>
    public const string StoredType = "ngram_text";

    private readonly Dictionary<string, int> ids;

    /// <param name="ngrams">As <see cref="NgramReader"/> spells them, the most frequent first.</param>
    public NgramVocabulary(IReadOnlyList<string> ngrams)
    {
        ids = new(ngrams.Count);
        for (int index = 0; index < ngrams.Count; index++) ids[ngrams[index]] = index + 1;
    }

    /// <summary>
    /// Writes the distinct ids of a whole text in ascending order, and leaves the rest of <paramref name="destination"/> as it is. If they
    /// do not fit, the most frequent n-grams are left out, since they weigh least.
    /// </summary>
    public void Encode<T>(ReadOnlySpan<char> text, Span<T> destination) where T : INumberBase<T>
    {
        int[] buffer = ArrayPool<int>.Shared.Rent(NgramReader.CountMost(text));
        Span<int> found = SortDistinct(buffer.AsSpan(0, FindAll(text, buffer)));
        if (found.Length > destination.Length) found = found[^destination.Length..];
        for (int at = 0; at < found.Length; at++) destination[at] = T.CreateTruncating(found[at]);
        ArrayPool<int>.Shared.Return(buffer);
    }

    private static Span<int> SortDistinct(Span<int> values)
    {
        values.Sort();
        int count = 0;
        foreach (int value in values)
        {
            if (count == 0 || value != values[count - 1]) values[count++] = value;
        }

        return values[..count];
    }

    private int FindAll(ReadOnlySpan<char> text, Span<int> found)
    {
        var reader = new NgramReader(text, stackalloc char[NgramReader.BufferLength]);
        int count = 0;
#if NET9_0_OR_GREATER
        Dictionary<string, int>.AlternateLookup<ReadOnlySpan<char>> known = ids.GetAlternateLookup<ReadOnlySpan<char>>();
#endif
        while (reader.MoveNext())
        {
#if NET9_0_OR_GREATER
            if (known.TryGetValue(reader.Current, out int id)) found[count++] = id;
#else
            if (ids.TryGetValue(reader.Current.ToString(), out int id)) found[count++] = id;
#endif
        }

        return count;
    }
}
