namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// A sample of a plain text, by which another run recognizes it. Its windows would not do: they shift with the split, and with any text
/// that is added.
/// </summary>
/// <param name="HasLines">Whether the text was cut into lines, instead of passages.</param>
/// <param name="Hashes">The smallest distinct hashes of those, sorted.</param>
internal sealed record TextSketch(bool HasLines, long[] Hashes)
{
    private const int MaxKept = 1024, FewestCompared = 5;

    /// <summary>Samples the hashes of all ranks. Collective.</summary>
    public static TextSketch Collect(IEnumerable<ulong> local, bool hasLines, ReadingGroup ranks)
    {
        // 48 bits, which every JSON reader holds exactly.
        long[] smallest = KeepSmallest(local.Select(static hash => (long)(hash >> 16)));
        long[] all = ranks.Concat(smallest);
        return new(hasLines, KeepSmallest(all));
    }

    /// <summary>Returns the sketch of both texts, or this one if they were not cut alike.</summary>
    public TextSketch Join(TextSketch? other) =>
        other?.HasLines == HasLines ? this with { Hashes = KeepSmallest(Hashes.Concat(other.Hashes)) } : this;

    /// <summary>Estimates the share of another text that is in this one; null if the samples cannot tell.</summary>
    public double? EstimateShareOf(TextSketch other)
    {
        if (other.HasLines != HasLines || Hashes is [] || other.Hashes is []) return null;
        // Up to the largest hash the record is complete, and the other hashes in that range are a random sample (Broder 1997).
        long[] comparable = Array.FindAll(other.Hashes, hash => Hashes.Length < MaxKept || hash <= Hashes[^1]);
        if (comparable.Length < Math.Min(FewestCompared, other.Hashes.Length)) return null;
        return (double)comparable.Intersect(Hashes).Count() / comparable.Length;
    }

    private static long[] KeepSmallest(IEnumerable<long> hashes)
    {
        SortedSet<long> kept = [];
        long bound = long.MaxValue;
        foreach (long hash in hashes)
        {
            if (hash < bound) kept.Add(hash);
            if (kept.Count <= MaxKept) continue;
            bound = kept.Max;
            kept.Remove(bound);
        }

        return [.. kept];
    }
}
