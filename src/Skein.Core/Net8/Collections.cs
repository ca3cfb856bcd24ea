namespace Skein;

/// <summary>The methods for sequences and spans that .NET 9 added. This folder is compiled only for .NET 8.</summary>
internal static class NewerCollections
{
    public static IEnumerable<(int Index, T Item)> Index<T>(this IEnumerable<T> items) =>
        items.Select(static (item, index) => (index, item));

    public static IEnumerable<KeyValuePair<TKey, int>> CountBy<T, TKey>(this IEnumerable<T> items, Func<T, TKey> key) =>
        items.GroupBy(key, static (value, group) => KeyValuePair.Create(value, group.Count()));

    public static List<Range> Split<T>(this ReadOnlySpan<T> items, T separator) where T : IEquatable<T> =>
        items.SplitAny([separator]);

    public static List<Range> SplitAny<T>(this ReadOnlySpan<T> items, ReadOnlySpan<T> separators) where T : IEquatable<T>
    {
        List<Range> parts = [];
        int start = 0;
        for (int length; (length = items[start..].IndexOfAny(separators)) >= 0; start += length + 1) parts.Add(start..(start + length));
        parts.Add(start..);
        return parts;
    }
}

/// <summary>A dictionary keeps the order of insertion as long as nothing is removed from it.</summary>
internal sealed class OrderedDictionary<TKey, TValue> : Dictionary<TKey, TValue> where TKey : notnull;

/// <summary>Takes the place of a <c>Func</c> that returns a span.</summary>
internal delegate ReadOnlySpan<char> TableCell(int row, int column);
