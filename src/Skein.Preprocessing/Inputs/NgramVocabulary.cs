using System.Buffers;
using System.Numerics;

namespace Skein.Preprocessing.Inputs;

/// <summary>Finds the known n-grams of a text. An n-gram's id is its index plus 1, and 0 is padding. Thread-safe.</summary>
internal sealed class NgramVocabulary
{
    /// <summary>The <c>type</c> of a text column with n-grams in <c>model.json</c>.</summary>
    public const string StoredType = "ngram_text";

    /// <summary>The types with the same features that models read in other ways.</summary>
    public const string LeadingType = "leading_ngram_text", EmbeddedType = "embedded_ngram_text";

    private readonly Dictionary<string, int> ids;

    // The last id that each training run added.
    private readonly int[] lastIds;

    /// <param name="ngrams">As <see cref="NgramReader"/> spells them, the most frequent first.</param>
    /// <param name="earlierCounts">How many of them were known before each retraining, in ascending order.</param>
    public NgramVocabulary(IReadOnlyList<string> ngrams, IEnumerable<int> earlierCounts)
    {
        lastIds = [.. earlierCounts, ngrams.Count];
        ids = new(ngrams.Count);
        for (int index = 0; index < ngrams.Count; index++) ids[ngrams[index]] = index + 1;
    }

    /// <summary>
    /// Writes the distinct ids of a whole text in ascending order, and leaves the rest of <paramref name="destination"/> as it is. If they
    /// do not fit, the n-grams of earlier runs come first. Within a run, the most frequent are dropped, since their IDF is lowest.
    /// </summary>
    public void Encode<T>(ReadOnlySpan<char> text, Span<T> destination) where T : INumberBase<T>
    {
        int[] buffer = ArrayPool<int>.Shared.Rent(NgramReader.CountMax(text));
        Span<int> found = SortDistinct(buffer.AsSpan(0, FindAll(text, buffer)));
        int written = 0;
        foreach (int lastId in lastIds)
        {
            int count = 0;
            while (count < found.Length && found[count] <= lastId) count++;
            int skipped = Math.Max(0, written + count - destination.Length);
            foreach (int id in found[skipped..count]) destination[written++] = T.CreateTruncating(id);
            found = found[count..];
        }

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
        Dictionary<string, int>.AlternateLookup<ReadOnlySpan<char>> known = ids.GetAlternateLookup<ReadOnlySpan<char>>();
        while (reader.MoveNext())
        {
            if (known.TryGetValue(reader.Current, out int id)) found[count++] = id;
        }

        return count;
    }
}
