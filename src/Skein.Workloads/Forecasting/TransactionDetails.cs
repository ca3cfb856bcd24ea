using Skein.Data;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Finds the categories that describe single transactions, such as their customers. A period's rarest one stands for the period's date or
/// its number of rows, so it can pass the <see cref="ColumnScreening"/> although it says nothing about later periods.
/// </summary>
internal static class TransactionDetails
{
    /// <summary>
    /// Returns the columns that vary within a day of a series (or an hour, if that is the period), or that have many unplanned values and
    /// vary within a series. A column of two values, such as a promotion, is never among them. Collective.
    /// </summary>
    public static ForecastColumn[] Find(IEnumerable<ForecastColumn> columns, OwnedSeries rows, double testFrom, string period)
    {
        double seconds = period == "hour" ? SeriesTime.Hour : SeriesTime.Day;
        IEnumerable<ForecastColumn> candidates = columns.Where(static column => column.Categories?.Count > 2);
        return [.. candidates.Where(column => rows.Group.Run(() => Varies(column, rows, testFrom, seconds)).Contains(true))];
    }

    private static bool Varies(ForecastColumn column, OwnedSeries rows, double testFrom, double seconds)
    {
        Column cells = rows.Columns.First(one => one.Name == column.Name);
        bool hasManyValues = column.Use != ColumnUse.Known && column.Categories!.Count > ColumnScreening.MaxMarks;
        Dictionary<(string Series, double Span), string?> firsts = [];
        for (int row = 0; row < cells.Length; row++)
        {
            if (rows.Times[row].Instant >= testFrom) continue;
            (string, double) key = (rows.Names[row], hasManyValues ? 0 : Math.Floor(rows.Times[row].Clock / seconds));
            if (!firsts.TryAdd(key, cells.Texts[row]) && firsts[key] != cells.Texts[row]) return true;
        }

        return false;
    }
}
