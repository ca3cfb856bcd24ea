using Skein.Data.Csv;
using Skein.Data.Series;

namespace Skein.Data;

/// <summary>
/// The columns that a <see cref="SeriesWindow"/> adds after a table's own. They are computed when they are first read, and then stay in
/// memory, because the rows of a series may be anywhere in the files. Thread-safe.
/// </summary>
internal sealed class WindowColumns
{
    private readonly Table table;
    private readonly SeriesWindow window;
    private readonly Action<Notice> notify;
    private readonly Lazy<Column[]> added;

    public WindowColumns(Table table, SeriesWindow window, Action<Notice> notify) =>
        (this.table, this.window, this.notify, added) = (table, window, notify, new(Compute));

    /// <summary>Puts the cells of the added columns into a batch.</summary>
    /// <param name="batch">The batch.</param>
    /// <param name="columns">The index of each of its columns in the table.</param>
    /// <param name="start">The number of rows before it.</param>
    public RawBatch Fill(RawBatch batch, int[] columns, long start)
    {
        int stored = table.ColumnNames.Count - (window.Columns.Count * window.Statistics.Count);
        if (columns.All(column => column < stored)) return batch;
        if (start + batch.Count > added.Value[0].Length) throw new InvalidDataException($"{table.Name} changed while it was being read");
        return batch with
        {
            Columns = [.. columns.Select((column, at) =>
                column < stored ? batch.Columns[at] : new(added.Value[column - stored].Slice((int)start, batch.Count), null, null!))],
        };
    }

    private Column[] Compute()
    {
        if (window.ReadColumns().Where(name => table.FindColumn(name) is null).ToArray() is [_, ..] absent)
        {
            throw new InvalidDataException(
                $"{table.Name} lacks {NameLookup.List(absent)}, which the model's windows of {window.Rows} rows need: add the column(s)");
        }

        var rows = new SeriesRows(
            [table], window.GroupColumn, window.TimeColumn, [.. window.Columns.Select(static n => new ColumnSpec(n, ColumnKind.Number))]);
        int[][] all = rows.Order();
        int partial = all.Sum(series => Math.Min(series.Length, window.Rows - 1));
        if (2 * partial > rows.Times.Count)
        {
            notify.Invoke(NoticeCode.ShortHistory,
                $"{partial:N0} of the {rows.Times.Count:N0} rows of {table.Name} have a window of fewer than {window.Rows} rows, "
                + "because their series start there: include the earlier rows if there are any");
        }

        List<double[]> results = [];
        double[] values = new double[all.Max(static series => series.Length)], statistics = new double[window.Statistics.Count];
        foreach (Column column in rows.Columns)
        {
            double[][] own = Array.ConvertAll(statistics, _ => new double[rows.Count]);
            foreach (double[] result in own) Array.Fill(result, double.NaN);
            foreach (int[] series in all)
            {
                for (int at = 0; at < series.Length; at++)
                {
                    values[at] = column.Numbers[series[at]];
                    window.Compute(values.AsSpan(0, at + 1), statistics);
                    for (int i = 0; i < own.Length; i++) own[i][rows.Positions[series[at]]] = statistics[i];
                }
            }

            results.AddRange(own);
        }

        return [.. window.AddedColumns().Zip(results, Column.FromNumbers)];
    }
}
