namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// Stands in for the times of a detector's series that have none, so that a split holds out the end of each series. The end of a table
/// that is sorted by machine would have only the last machines.
/// </summary>
internal static class SeriesProgress
{
    /// <summary>Returns the columns that name such series; null if the rows are split in another way.</summary>
    public static string? FindSeries(TableDraft draft) =>
        draft is { Plan.FollowsEachSeries: true, Roles: { Group: null, Time: null } } ? draft.Table.Window?.GroupColumn : null;

    /// <summary>Returns the share of its series that precedes each of this rank's rows. Collective.</summary>
    /// <param name="series">The hash of each row's series.</param>
    /// <param name="ranks">The ranks, which have the rows in order.</param>
    public static double[] Measure(ulong[] series, ReadingGroup ranks)
    {
        KeyValuePair<ulong, int>[] local = [.. series.CountBy(static key => key)];
        KeyValuePair<ulong, int>[][] ofRanks = ranks.Gather(local);
        Dictionary<ulong, int> lengths = Sum(ofRanks);
        Dictionary<ulong, int> passed = Sum(ofRanks[..ranks.Rank]);
        var progress = new double[series.Length];
        foreach ((int row, ulong key) in series.Index())
        {
            int before = passed.GetValueOrDefault(key);
            progress[row] = (double)before / lengths[key];
            passed[key] = before + 1;
        }

        return progress;
    }

    private static Dictionary<ulong, int> Sum(KeyValuePair<ulong, int>[][] counts) => counts.SelectMany(static ofRank => ofRank)
        .AggregateBy(static count => count.Key, 0, static (sum, count) => sum + count.Value).ToDictionary();
}
