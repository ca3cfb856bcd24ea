namespace Skein.Core.Notices;

/// <summary>Keeps a message about many ranks or hosts short.</summary>
internal static class RankList
{
    private const int MaxItems = 8;
    private const int ShortestRange = 4;

    /// <summary>Returns ranks in order, such as "0-511, 513, 514". After eight numbers or ranges, it only counts the rest.</summary>
    public static string Format(IEnumerable<int> ranks)
    {
        int[] sorted = [.. ranks.Order()];
        var items = new List<string>();
        int next = 0;
        while (next < sorted.Length && items.Count < MaxItems)
        {
            int first = sorted[next];
            int length = 1;
            while (next + length < sorted.Length && sorted[next + length] == first + length) length++;
            if (length < ShortestRange) length = 1;
            items.Add(length == 1 ? $"{first}" : $"{first}-{first + length - 1}");
            next += length;
        }

        return string.Join(", ", items) + CountRest(sorted.Length - next);
    }

    /// <summary>Joins the first eight items, such as names of hosts, and counts the rest.</summary>
    public static string Abridge(IEnumerable<string> items, string separator = ", ")
    {
        string[] all = [.. items];
        return string.Join(separator, all.Take(MaxItems)) + CountRest(all.Length - MaxItems);
    }

    /// <summary>Lists each rank's size. For many ranks it groups equal sizes, largest first, so that an odd one is not cut off.</summary>
    public static string FormatSizes<T>(T[] sizes)
    {
        if (sizes.Length <= MaxItems) return string.Join(", ", sizes);
        var bySize = Enumerable.Range(0, sizes.Length).GroupBy(rank => sizes[rank]).OrderByDescending(static same => same.Key);
        return Abridge(bySize.Select(static same => $"{same.Key} (rank {Format(same)})"));
    }

    private static string CountRest(int count) => count > 0 ? string.Create(CultureInfo.InvariantCulture, $" and {count:N0} more") : "";
}
