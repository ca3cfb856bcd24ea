using Skein.Preprocessing.Series;

namespace Skein.Data.Tables.Series;

/// <summary>
/// The columns that a <see cref="SeriesWindow"/> adds after a table's own. They are computed when they are first read, and then stay in
/// memory, because the rows of a series may be anywhere in the files. Thread-safe.
/// </summary>
/// <remarks>
/// The statistics take 32 bytes for each number. The latest rows are held out, or whole groups if each series has its own clock, such as
/// the cycles of an engine.
/// </remarks>
internal sealed class WindowColumns
{
    private readonly Table table;
    private readonly SeriesWindow window;
    private readonly Action<Notice> notify;
    private readonly Lazy<Column[]> added;

    public WindowColumns(Table table, SeriesWindow window, Action<Notice> notify) =>
        (this.table, this.window, this.notify, added) = (table, window, notify, new(Compute));

    /// <summary>Computes the columns of a share now, because that is collective and reading is not.</summary>
    public void Prepare()
    {
        if (table.Group.Size > 1 && window.Columns.Count > 0) _ = added.Value;
    }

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
                $"{table.Name} lacks {NameLookup.List(absent)}, which the model's windows of {window.Rows} rows need: "
                + $"add the {Plural.Inflect(absent.Length, "column")}");
        }

        ReadingGroup group = table.Group;
        SeriesRows rows = group.Together(() => new SeriesRows(
            [table], window.GroupColumn, window.TimeColumn, [.. window.Columns.Select(static n => new ColumnSpec(n, ColumnKind.Number))]));
        long total = group.Total(rows.Times.Count);
        if (total == 0) throw new InvalidDataException($"{table.Name} has no usable rows");
        var sorted = new SeriesOrder(group, rows, window.TimeColumn, window.Rows - 1);
        int needed = window.CountNeededRows();
        long partial = group.Total(sorted.Earlier.Skip(sorted.Copies).Count(earlier => earlier < needed - 1));
        if (2 * partial > total)
        {
            notify.Invoke(NoticeCode.ShortHistory,
                $"{partial:N0} of the {total:N0} rows of {table.Name} have a window of fewer than {needed} rows, "
                + "because their series start there: include the earlier rows if there are any");
        }

        double[][] results = [.. rows.Columns.SelectMany(column => StatisticsOf(column, sorted)).Select(sorted.Unsort).Select(WithSkipped)];
        return [.. window.AddedColumns().Zip(results, Column.FromNumbers)];

        double[] WithSkipped(double[] usable)
        {
            if (usable.Length == rows.Count) return usable;
            double[] stored = [.. Enumerable.Repeat(double.NaN, rows.Count)];
            for (int row = 0; row < usable.Length; row++) stored[rows.Positions[row]] = usable[row];
            return stored;
        }
    }

    private double[][] StatisticsOf(Column column, SeriesOrder sorted)
    {
        double[] values = sorted.Sort(column.Numbers.ToArray()), statistics = new double[window.Statistics.Count];
        double[][] results = Array.ConvertAll(statistics, _ => new double[values.Length]);
        for (int at = sorted.Copies; at < values.Length; at++)
        {
            window.Compute(values.AsSpan((at - sorted.Earlier[at])..(at + 1)), statistics);
            for (int i = 0; i < results.Length; i++) results[i][at] = statistics[i];
        }

        return results;
    }
}
