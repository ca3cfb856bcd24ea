using Skein.Data.Csv;

namespace Skein.Data.Preprocessing;

/// <summary>The columns that an anomaly detector leaves out, because nearly every new value there is unlike the old ones.</summary>
internal static class UnscoredColumns
{
    private const int FewestRows = 50;
    private const double UnixTime = 1e9;

    public static bool Includes(ColumnType type) => type is ColumnType.DateTime or ColumnType.Text or ColumnType.Sequence;

    /// <summary>Returns their names, and notes them.</summary>
    public static string[] Find(Table table, TableTask task, IReadOnlyList<ColumnProfile> columns, List<Notice> notices)
    {
        columns = [.. columns.Where(column => !task.IsContext(column.Name))];

        // The window's time orders the rows even where it does not split them.
        string? name = task.TimeColumn ?? table.Window?.TimeColumn?.Name;
        string? time = task is { Initial: null, Clock: null } && name is not null ? table.GetColumn(name) : null;
        string[] others = [.. columns.Where(column => column.Name != time && Includes(column.Type)).Select(static column => column.Name)];
        if (time is not null) notices.Add(NoticeCode.UnusedColumn, $"'{time}' only orders the rows, and is not an input of the model");
        if (others.Length > 0)
        {
            notices.Add(NoticeCode.UnusedColumn, $"left out {NameLookup.List(others)}: --task anomaly scores no dates, texts or sequences");
        }

        if (time is not null) others = [time, .. others];
        columns = [.. columns.ExceptBy([.. others, .. table.Window?.AddedColumns() ?? []], static column => column.Name)];
        string[] counters = task.Initial is not null ? []
            : task.HasEarlierRules ? FindRising(table, task, columns)
            : Counters.Find(table, task, columns);
        if (counters.Length > 0 && (counters.Length == columns.Count || counters.Intersect(table.Window?.Columns ?? []).Any()))
        {
            notices.Add(NoticeCode.OnlyCounters,
                $"{table.Name} has only counters to score ({NameLookup.List(counters)}), so later rows may all be anomalies: train on "
                + "their differences from row to row");
            return others;
        }

        if (counters.Length > 0)
        {
            string moves = task.HasEarlierRules ? "rises from row to row" : "keeps rising or falling";
            notices.Add(NoticeCode.UnusedColumn,
                $"left out {NameLookup.List(counters)}: a number that {moves}, such as a counter or a timestamp, "
                + "would make later rows anomalies; --column NAME:number keeps it");
        }

        return [.. others, .. counters];
    }

    /// <summary>Returns the counters and Unix times of data rules 1 and 2: numbers that rarely repeat and never fall.</summary>
    /// <param name="table">The rows, which are read only until every such column has fallen.</param>
    /// <param name="task">Columns that it gives a type, or that its window reads, are kept.</param>
    /// <param name="columns">The columns that would be scored, of which some must remain.</param>
    private static string[] FindRising(Table table, TableTask task, IReadOnlyList<ColumnProfile> columns)
    {
        if (table.Window is not null) return [];
        ColumnSpec[] rising =
        [
            .. from column in columns.ExceptBy(task.ColumnTypes.Keys.Select(table.GetColumn), static column => column.Name)
               where column is { Type: ColumnType.Number, Distinct: >= FewestRows } && (column.Min >= UnixTime || IsEven(column))
               select column.ToSpec(),
        ];
        if (rising.Length == 0) return [];
        Trend[] trends = [.. rising.Select(static _ => Trend.Of(double.NaN))];
        table.Group.Together(() =>
        {
            foreach (TableBatch batch in table.Read(rising))
            {
                for (int column = 0; column < rising.Length; column++)
                {
                    foreach (double value in batch[column].Numbers) trends[column] = trends[column].Then(Trend.Of(value));
                }

                if (trends.All(static trend => trend.Falls)) break;
            }
        });

        // A table that is sorted by an age or a price mostly repeats the previous value.
        Trend[][] shares = table.Group.Gather(trends);
        string[] counters = [.. rising.Select(static column => column.Name).Where((_, at) =>
            shares.Aggregate(Trend.Of(double.NegativeInfinity), (all, share) => all.Then(share[at])) is { Falls: false, Balance: > 0 })];
        return counters.Length < columns.Count ? counters : [];

        // Unlike a counter, an amount by which a table is sorted is usually skewed.
        static bool IsEven(ColumnProfile column) =>
            column.IsInteger && (column.Mean - column.Min) / (column.Max - column.Min) is > 0.4 and < 0.6;
    }

    /// <summary>Consecutive values, with NaN ends if there are none. The balance is the steps that rise, less the others.</summary>
    private readonly record struct Trend(double First, double Last, bool Falls, long Balance)
    {
        public static Trend Of(double value) => new(value, value, false, 0);

        public Trend Then(Trend next) => double.IsNaN(next.First) ? this
            : double.IsNaN(First) ? next
            : new(First, next.Last, Falls || next.Falls || next.First < Last, Balance + next.Balance + (next.First > Last ? 1 : -1));
    }
}
