namespace Skein.Data.Preprocessing.Encoders;

/// <summary>A value and its number of rows. More frequent values sort first, and equally frequent ones in ordinal order.</summary>
internal readonly record struct CountedValue(string Value, long Count) : IComparable<CountedValue>
{
    public int CompareTo(CountedValue other) =>
        Count == other.Count ? string.CompareOrdinal(Value, other.Value) : other.Count.CompareTo(Count);
}

/// <summary>The exact counts of a column's most frequent values.</summary>
/// <param name="Values">The values, in order.</param>
/// <param name="Distinct">The number of all distinct values.</param>
internal sealed record FrequentValues(CountedValue[] Values, long Distinct)
{
    /// <summary>Returns the first <paramref name="limit"/> of some values, each of which has its complete count.</summary>
    public static CountedValue[] Select(IEnumerable<CountedValue> values, int limit) => [.. values.Order().Take(limit)];

    /// <summary>Returns the same of the values in a dictionary.</summary>
    public static FrequentValues Of(IReadOnlyDictionary<string, long> counts, int limit) =>
        new(Select(counts.Select(static entry => new CountedValue(entry.Key, entry.Value)), limit), counts.Count);

    /// <summary>Returns the result for these values and other, different ones.</summary>
    public FrequentValues Join(FrequentValues other, int limit) =>
        new(Select(Values.Concat(other.Values), limit), Distinct + other.Distinct);

    /// <summary>Joins the results of ranks that own different values. Each receives little more than the result. Collective.</summary>
    public FrequentValues Gather(ReadingGroup group, int limit)
    {
        if (group.Size == 1) return this;

        // If every rank has an even share up to some value, those up to the last such value fill the result.
        int even = limit / group.Size;
        CountedValue?[] bounds = group.AllGather<CountedValue?>(even < Values.Length ? Values[even] : null);
        CountedValue? last = bounds.Contains(null) ? null : bounds.Max();
        CountedValue[] own = last is { } bound ? Array.FindAll(Values, value => value.CompareTo(bound) <= 0) : Values;

        CountedValue[][] all = group.AllGather(own);
        long distinct = group.Total(Distinct);
        return new(Select(all.SelectMany(static values => values), limit), distinct);
    }
}
