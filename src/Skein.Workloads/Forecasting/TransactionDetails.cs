using Skein.Data;
using Skein.Data.Series;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Finds the categories that describe single transactions, such as their customers. A period's rarest one stands for the period's date or
/// its number of rows, so it can pass the <see cref="ColumnScreening"/> although it says nothing about later periods.
/// </summary>
internal static class TransactionDetails
{
    /// <summary>
    /// Returns the columns that vary within a day of a series, or that have many unplanned values and vary within a series. A column of two
    /// values, such as a promotion, is never among them. Collective.
    /// </summary>
    public static ForecastColumn[] Find(IEnumerable<ForecastColumn> columns, OwnedSeries rows, double testFrom) =>
        [.. columns.Where(column => column.Categories?.Count > 2 && rows.Group.Run(() => Varies(column, rows, testFrom)).Contains(true))];

    private static bool Varies(ForecastColumn column, OwnedSeries rows, double testFrom)
    {
        Column cells = rows.Columns.First(one => one.Name == column.Name);
        bool hasManyValues = column.Use != ColumnUse.Known && column.Categories!.Count > ColumnScreening.MostMarks;
        Dictionary<(string Series, double Day), string?> firsts = [];
        for (int row = 0; row < cells.Length; row++)
        {
            if (rows.Times[row].Instant >= testFrom) continue;
            (string, double) key = (rows.Names[row], hasManyValues ? 0 : Math.Floor(rows.Times[row].Clock / SeriesTime.Day));
            if (!firsts.TryAdd(key, cells.Texts[row]) && firsts[key] != cells.Texts[row]) return true;
        }

        return false;
    }
}
