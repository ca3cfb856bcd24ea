namespace Skein.Workloads.Tasks;

/// <summary>Counts the rows and the declared groups of a histogram's bin in one integer, which adds up over a federation's sites.</summary>
/// <remarks>
/// The lower half counts the rows. The upper half counts the repeats among them, whose group another row already stands for. So a site
/// without groups sends plain counts, and each of its rows is a group.
/// </remarks>
internal static class GroupCounts
{
    private const int HalfBits = 32;

    // The rows below the hidden ones that give the slope of the tail, and the most points that stand for the hidden ones.
    private const int FittedRows = 30, MaxPoints = 64;

    /// <summary>Returns the count of one row.</summary>
    public static long Of(bool isRepeat) => isRepeat ? (1L << HalfBits) + 1 : 1;

    public static long RowsOf(long count) => Math.Max(0, count) & uint.MaxValue;

    public static long GroupsOf(long count) => Math.Max(0, RowsOf(count) - (Math.Max(0, count) >> HalfBits));

    /// <summary>Returns the count of each row, where the largest value of a group stands for it.</summary>
    /// <param name="values">Each row's value.</param>
    /// <param name="groups">Each row's group; null for none.</param>
    public static long[] CountPeaks(IReadOnlyList<double> values, int[]? groups)
    {
        var counts = new long[values.Count];
        Array.Fill(counts, Of(isRepeat: groups is not null));
        if (groups is null) return counts;
        foreach (IGrouping<int, int> group in Enumerable.Range(0, counts.Length).GroupBy(row => groups[row]))
        {
            counts[group.MaxBy(row => values[row])] = Of(isRepeat: false);
        }

        return counts;
    }

    /// <summary>Returns the largest value that so many groups reach; null if there are fewer.</summary>
    /// <param name="bins">Values with their sums of <see cref="CountPeaks"/>.</param>
    /// <param name="minimumGroups">The number of groups.</param>
    public static double? FindCeiling(IEnumerable<(double Value, long Count)> bins, int minimumGroups)
    {
        long groups = 0;
        foreach ((double value, long count) in bins.OrderByDescending(static bin => bin.Value))
        {
            groups += GroupsOf(count);
            if (groups >= minimumGroups) return value;
        }

        return null;
    }

    /// <summary>
    /// Returns the rows at each value, in ascending order; nothing if there are too few groups. The values above the
    /// <see cref="FindCeiling"/> are replaced by an exponential tail that does not depend on them, so high quantiles remain usable.
    /// </summary>
    /// <inheritdoc cref="FindCeiling" path="/param"/>
    public static List<(double Value, long Rows)> HideTail(IReadOnlyCollection<(double Value, long Count)> bins, int minimumGroups)
    {
        if (FindCeiling(bins, minimumGroups) is not { } ceiling) return [];
        List<(double Value, long Rows)> shown =
        [
            .. from bin in bins
               where bin.Value <= ceiling && RowsOf(bin.Count) > 0
               orderby bin.Value
               select (bin.Value, RowsOf(bin.Count)),
        ];
        long hidden = bins.Where(bin => bin.Value > ceiling).Sum(static bin => RowsOf(bin.Count));
        double slope = FitSlope(shown, hidden);
        long points = Math.Min(hidden, MaxPoints);
        for (int point = 0; point < points; point++)
        {
            double shareBeyond = (points - point - 0.5) / points;
            shown.Add((ceiling - (slope * Math.Log(shareBeyond)), (hidden + point) / points));
        }

        return shown;
    }

    // The maximum-likelihood estimate for a censored sample, in which the hidden rows count as the largest shown value.
    private static double FitSlope(List<(double Value, long Rows)> shown, long hidden)
    {
        long wanted = Math.Min(FittedRows, shown.Sum(static bin => bin.Rows) / 2), fitted = 0;
        int start = shown.Count - 1;
        while (start > 0 && fitted < wanted) fitted += shown[start--].Rows;
        double origin = shown[start].Value;
        double excess = shown.Skip(start + 1).Sum(bin => (bin.Value - origin) * bin.Rows) + (hidden * (shown[^1].Value - origin));
        return fitted == 0 ? 0 : excess / fitted;
    }
}
