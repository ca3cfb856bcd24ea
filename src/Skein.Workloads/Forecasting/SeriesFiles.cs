using Skein.Data;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>Reads the series of a <see cref="ForecastPlan"/> from the shares of tables. Collective.</summary>
internal static class SeriesFiles
{
    /// <summary>Reads the target, followed by the further columns. Without a target, all rows are counted.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    public static OwnedSeries Read(
        Table[] tables, string? group, TimeColumn time, string? target, string? perPeriod, IEnumerable<ForecastColumn> columns)
    {
        bool counts = perPeriod == PeriodSums.Count;
        IEnumerable<ColumnSpec> specs =
            columns.Select(static column => new ColumnSpec(column.Name, column.Categories is null ? ColumnKind.Number : ColumnKind.Text));
        if (target is not null) specs = specs.Prepend(new(target, counts ? ColumnKind.Text : ColumnKind.Number));
        var rows = new OwnedSeries(tables, group, time, [.. specs]);
        if (target is null) rows.CountRows();
        else if (counts) rows.CountValues();
        return rows;
    }

    /// <summary>Reads a plan's columns, and names the others.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    public static OwnedSeries ReadRows(ForecastPlan plan, Table[] tables, Action<Notice>? notice)
    {
        string[] needed = plan.ReadColumns();
        foreach (Table table in tables) TablePredictor.CheckColumns(table, needed, null, new());
        OwnedSeries rows = Read(tables, plan.Group, plan.Time, plan.TargetColumn, plan.PerPeriod, plan.Columns);
        foreach (Notice found in tables.SelectMany(static table => table.GatherFindings())) notice?.Invoke(found);
        if (rows.Skipped > 0) notice?.Invoke(NoticeCode.BadRows, $"skipped {Plural.Count(rows.Skipped, "bad row")} of {tables[0].Name}");
        if (tables[0].ColumnNames.Except(needed.Select(tables[0].GetColumn)).ToArray() is [_, ..] unused)
        {
            notice?.Invoke(NoticeCode.UnusedColumn, $"the model does not read {NameLookup.List(unused)}");
        }

        return rows;
    }

    /// <summary>Returns this rank's series, from rows that start with the target and have the plan's columns.</summary>
    /// <exception cref="InvalidDataException">A time is repeated or irregular, or a target is infinite.</exception>
    public static TimeSeries[] Divide(ForecastPlan plan, OwnedSeries rows, Action<Notice>? notice)
    {
        IEnumerable<double[]> columns =
            from column in plan.Columns
            let cells = rows.Columns.First(one => one.Name == column.Name)
            select column.Categories is null ? cells.Numbers.ToArray() : column.IdsOf(cells.Texts.ToArray());
        History history = rows.Group.Together(() => HistoryOf(rows, [.. columns]));
        double? end = plan.Sums is { } sums ? sums.FindEnd(rows.Group.Concat(sums.ListLatest(history))) : null;
        (TimeSeries[] series, SeriesCounts counts) = rows.Group.Together(() => TimeSeries.Divide(plan, history, end));
        SeriesCounts.Report(plan, rows.Group.AllGather(counts), notice);
        return series;
    }

    /// <summary>Returns the instants of this rank's known targets, after any sums.</summary>
    public static double[] KnownInstants(OwnedSeries rows, PeriodSums? sums)
    {
        History history = HistoryOf(rows, []);
        if (sums is not null)
        {
            double end = sums.FindEnd(rows.Group.Concat(sums.ListLatest(history)));
            history = rows.Group.Together(() => sums.Sum(history, [], end, new()));
        }

        return [.. history.Times.Where((_, row) => !double.IsNaN(history.Targets[row])).Select(static time => time.Instant)];
    }

    private static History HistoryOf(OwnedSeries rows, double[][] columns) =>
        new(rows.Names, rows.Times, rows.Columns[0].Numbers.ToArray(), columns, rows.Locate);
}
