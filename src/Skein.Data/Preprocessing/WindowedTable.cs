using Skein.Data.Series;

namespace Skein.Data.Preprocessing;

/// <summary>Applies <c>--window</c> to a job's tables.</summary>
internal static class WindowedTable
{
    /// <summary>Returns the table and its task's test data with the statistics of every number input that varies. Collective.</summary>
    /// <param name="table">The training data. If it was opened for an initial model, it has that model's windows already.</param>
    /// <param name="task">Names the target, the series and their order.</param>
    /// <param name="rows">The number of rows in a window.</param>
    /// <param name="statistics">The statistics to add.</param>
    /// <exception cref="InvalidDataException">There is no such input, or a column is absent.</exception>
    public static (Table Table, TableTask Task) Of(Table table, TableTask task, int rows, IReadOnlyList<WindowStatistic> statistics)
    {
        Table share = table.ShareOf(task.Group);
        SeriesWindow window = table.Window ?? Choose(share, task.WithSplitColumns(share), rows, statistics);
        task = task with { TestData = task.TestData?.With(window) };
        if (task is { GroupColumn: { } group, TimeColumn: { } time } && window.TimeColumn is { Notation: TimeNotation.Number }
            && IsAge(task.Group, task.Group.Together(() => new SeriesRows([share], group, new(time), []))))
        {
            task = task with
            {
                TimeColumn = null,
                Notices = [.. task.Notices, new(
                    NoticeCode.UnusedColumn, $"'{time}' counts from the start of each '{group}', so it only orders the rows of a series")],
            };
        }
        else
        {
            task = DetectorContext.Choose(share, task);
        }

        if (task is { HasTarget: false, GroupColumn: { } series, TimeColumn: not null })
        {
            // A detector watches the machines that it was trained on, so it must learn the normal state of each.
            task = task with
            {
                GroupColumn = null,
                Ignore = [.. task.Ignore, .. share.ColumnsIn(series)],
                Notices = [.. task.Notices, new(
                    NoticeCode.UnusedColumn, $"'{series}' only separates the series, and is not an input of the model")],
            };
        }

        return (share.With(window), task);
    }

    private static SeriesWindow Choose(Table table, TableTask task, int rows, IReadOnlyList<WindowStatistic> statistics)
    {
        string[] others =
            [.. task.Ignore, .. new[] { task.HasTarget ? task.Target : null, task.TimeColumn, task.WeightColumn }.OfType<string>()];
        IReadOnlyList<ColumnProfile> profiles = TableProfile.Infer(table, task.ColumnTypes, others).Columns;
        string[] columns =
        [
            .. from column in profiles
               where column.Type == ColumnType.Number && column.Min < column.Max
               select column.Name,
        ];
        if (columns.Length == 0) throw new InvalidDataException($"{table.Name} has no input of numbers for --window: remove the option");
        bool isForDetector = task is { HasTarget: false, HasEarlierRules: false };
        if (isForDetector && columns.Except(Counters.Find(table, task, profiles)).ToArray() is [_, ..] sensors) columns = sensors;
        string[] groups = table.GetColumns(task.GroupColumn);
        return new(
            rows, columns, statistics, groups is [] ? null : string.Join(',', groups),
            task.TimeColumn is null ? null : SeriesRows.InferTime(table, task.TimeColumn, task.ColumnTypes))
        {
            GroupColumns = groups.Length > 1 ? groups : null,
        };
    }

    // Series that start together and end apart have a clock each, such as an engine's cycles. A split by it would hold out old age.
    private static bool IsAge(ReadingGroup group, SeriesRows rows)
    {
        Lifetime[] spans = Join(rows.Series.Zip(rows.Times, static (name, at) => new Lifetime(Identifier.Of(name), at.Clock, at.Clock)));
        spans = Join(new Route(group, Array.ConvertAll(spans, span => group.OwnerOf(span.Series.Place))).Send(spans));
        if (group.Concat(spans.Select(static span => span.First).Distinct().Take(2).ToArray()).Distinct().Count() != 1) return false;
        double end = group.Concat(spans.Select(static span => span.Last).Append(double.MinValue).Max()).Max();
        return 2 * group.Total(spans.Count(span => span.Last == end)) < group.Total(spans.Length);

        static Lifetime[] Join(IEnumerable<Lifetime> parts) =>
        [
            .. parts.AggregateBy(
                static part => part.Series, new Lifetime(default, double.MaxValue, double.MinValue),
                static (all, part) => new(part.Series, Math.Min(all.First, part.First), Math.Max(all.Last, part.Last)))
                .Select(static series => series.Value),
        ];
    }

    private readonly record struct Lifetime(Identifier Series, double First, double Last);
}
