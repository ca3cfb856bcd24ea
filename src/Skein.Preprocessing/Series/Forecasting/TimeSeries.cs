using Skein.Core.Notices;
using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>The rows of any number of series, in any order.</summary>
/// <param name="Series">The name of each row's series; empty if there is one series.</param>
/// <param name="Times">Each row's time.</param>
/// <param name="Targets">Each row's target; NaN if it is unknown.</param>
/// <param name="Columns">For each of the plan's columns, each row's number or category id; NaN if it is missing.</param>
/// <param name="Locate">Describes a row for a message.</param>
internal sealed record History(
    IReadOnlyList<string> Series, IReadOnlyList<SeriesTime> Times, double[] Targets, double[][] Columns, Func<int, string> Locate);

/// <summary>
/// One series with a value at every step, from its first known target to its last. Gaps are NaN. The times and columns reach a horizon
/// further. Immutable.
/// </summary>
/// <remarks>
/// A forecast needs at least 8 time steps, of which 4 remain for training. With <c>--frequency</c>, a gap of over 100,000 periods is
/// refused. One worker holds at most 2.1 billion rows.
/// </remarks>
internal sealed class TimeSeries
{
    /// <summary>A gap of up to this many steps is always plausible.</summary>
    public const int FewSteps = 100_000;

    // A series with more steps than this for each row has a wrong time or no regular step.
    private const int SparsestSteps = 50;
    private const string OrSum = ", or train with --frequency to sum them, and --per-period for a mean, count or last value";

    private readonly Frequency frequency;
    private readonly SeriesTime last;
    private readonly Dictionary<double, int?> laterOffsets = [];

    /// <summary>Restores a series for backtests. Its <see cref="Future"/> knows of no change in the offset from UTC.</summary>
    public TimeSeries(string name, Frequency frequency, double[] values, SeriesTime[] times, double[][] columns)
    {
        Name = name;
        Values = values;
        Times = times;
        Columns = columns;
        this.frequency = frequency;
        last = times[values.Length - 1];
    }

    private TimeSeries(TimeSeries other, double[] values, double[][] columns)
        : this(other.Name, other.frequency, values, other.Times, columns) => laterOffsets = other.laterOffsets;

    private TimeSeries(ForecastPlan plan, History history, int[] rows, SeriesCounts counts)
    {
        (Name, frequency) = (history.Series[rows[0]], plan.Frequency);
        int lastKnown = Array.FindLastIndex(rows, row => double.IsFinite(history.Targets[row]));
        double[] steps = Array.ConvertAll(rows, row => frequency.Steps(history.Times[rows[0]], history.Times[row]) ?? throw Refuse(
            row, $"is not a whole number of steps of {frequency} after the series' first time; resample the rows{OrSum}"));
        double length = steps.Take(lastKnown + 1).Max() + 1;
        if (length > FewSteps + (SparsestSteps * (double)rows.Length))
        {
            int after = Enumerable.Range(1, lastKnown).MaxBy(at => steps[at] - steps[at - 1]);
            throw Refuse(
                rows[after], $"follows a gap of {steps[after] - steps[after - 1]:N0} steps of {frequency}; remove the earlier rows");
        }

        (Values, Times, last) = (Unknown((int)length), new SeriesTime[(int)length + plan.Horizon], history.Times[rows[lastKnown]]);
        Columns = Array.ConvertAll(history.Columns, _ => Unknown(Times.Length));
        var rowAt = new int?[Times.Length];
        foreach ((int at, int row) in rows.Index())
        {
            SeriesTime time = history.Times[row];
            if (at > lastKnown) laterOffsets[time.Instant] = time.Offset;
            if (steps[at] < 0 || steps[at] >= Times.Length) counts.Beyond++;
            else if (rowAt[(int)steps[at]] is not { } earlier) Place(row, (int)steps[at]);
            else if (history.Times[earlier] is var other && (other == time || other.Offset != time.Offset)) Repeat(row, (int)steps[at]);
            else throw Refuse(row, $"is in the same step of {frequency} as {history.Locate(earlier)}; keep one row for each step{OrSum}");
        }

        MonthDay day = frequency.Unit == StepUnit.Month ? MonthDay.Of(Array.ConvertAll(rows, row => history.Times[row].Date)) : default;
        for (int step = 0, known = 0; step < Times.Length; step++)
        {
            if (rowAt[step] is not null) known = step;
            else Times[step] = frequency.Add(Times[known], step - known, day);
        }

        counts.Gaps += Values.Count(double.IsNaN);

        void Place(int row, int step)
        {
            (rowAt[step], Times[step]) = (row, history.Times[row]);
            if (step < Values.Length && double.IsFinite(history.Targets[row])) Values[step] = history.Targets[row];
            for (int column = 0; column < Columns.Length; column++)
            {
                if (double.IsFinite(history.Columns[column][row])) Columns[column][step] = history.Columns[column][row];
            }
        }

        void Repeat(int row, int step)
        {
            counts.Repeated++;
            if (!double.IsFinite(history.Targets[row])) return;
            double first = Values.ElementAtOrDefault(step);
            Place(row, step);
            if (step < Values.Length && double.IsFinite(first)) Values[step] = (first + Values[step]) / 2;
        }

        InvalidDataException Refuse(int row, string problem) =>
            new($"{history.Locate(row)}: the time {plan.Time.Format(history.Times[row])} in '{plan.Time.Name}' {problem}");

        static double[] Unknown(int count) => [.. Enumerable.Repeat(double.NaN, count)];
    }

    public string Name { get; }

    /// <summary>The target at each step. The first and the last are known.</summary>
    public double[] Values { get; }

    public SeriesTime[] Times { get; }

    /// <summary>The values of the plan's columns at each step.</summary>
    public double[][] Columns { get; }

    /// <summary>Returns the series that have a known target, in the order of their first rows.</summary>
    /// <exception cref="InvalidDataException">A time is repeated or does not fit the frequency, or no target is known.</exception>
    public static TimeSeries[] Of(ForecastPlan plan, History history, Action<Notice>? notice)
    {
        double? end = plan.Sums is { } sums ? sums.FindEnd(sums.ListLatest(history)) : null;
        (TimeSeries[] series, SeriesCounts counts) = Divide(plan, history, end);
        SeriesCounts.Report(plan, [counts], notice);
        return series;
    }

    /// <summary>Like <see cref="Of"/>, for some of a table's series. The caller reports the counts of all.</summary>
    /// <param name="plan">The plan.</param>
    /// <param name="history">The rows of these series.</param>
    /// <param name="end">The <see cref="PeriodSums.FindEnd"/> of the whole table; null if the plan sums nothing.</param>
    public static (TimeSeries[] Series, SeriesCounts Counts) Divide(ForecastPlan plan, History history, double? end)
    {
        if (Array.FindIndex(history.Targets, static value => float.IsInfinity((float)value)) is >= 0 and var huge)
        {
            throw new InvalidDataException($"{history.Locate(huge)}: the target '{plan.Target}' is out of range: correct the cell");
        }

        var counts = new SeriesCounts();
        if (end is { } last) history = plan.Sums!.Sum(history, plan.Columns, last, counts);
        int[][] all = plan.Time.Order(history.Series, history.Times, history.Locate);
        int[][] known = Array.ConvertAll(all, rows => rows.Where(IsOpen).SkipWhile(row => !HasTarget(row)).ToArray());
        counts.Closed = all.Sum(rows => rows.LongCount(row => !IsOpen(row) && HasTarget(row)));
        TimeSeries[] series = [.. known.Where(static rows => rows.Length > 0).Select(rows => new TimeSeries(plan, history, rows, counts))];
        IEnumerable<string> empty = all.Where((_, at) => known[at].Length == 0).Select(rows => history.Series[rows[0]]);
        (counts.Series, counts.Empty) = (series.Length, [.. empty.Order(StringComparer.Ordinal).Take(SeriesCounts.MaxNames)]);
        return (series, counts);

        bool IsOpen(int row) => plan.Frequency.Opening?.IsOpen(history.Times[row]) != false;

        bool HasTarget(int row) => double.IsFinite(history.Targets[row]);
    }

    /// <summary>Returns this series with other targets at the same steps.</summary>
    public TimeSeries With(double[] values) => values == Values ? this : new(this, values, Columns);

    /// <summary>Returns this series with only the columns at some indices.</summary>
    public TimeSeries WithColumns(int[] kept) => new(this, Values, Array.ConvertAll(kept, at => Columns[at]));

    /// <summary>Returns the times after the last known target, and for each the number of steps on the series' clock.</summary>
    public IEnumerable<(SeriesTime Time, int Step)> Future()
    {
        int horizon = Times.Length - Values.Length;
        int? offset = last.Offset;
        for (int step = 1; step <= horizon; step++)
        {
            if (offset is null || frequency is { Length: > SeriesTime.Hour } or { Opening: not null })
            {
                yield return (Times[Values.Length - 1 + step], step);
                continue;
            }

            // Hours are neither skipped nor repeated in UTC. Only the user's rows can tell that the offset changes.
            double instant = last.Instant + (step * frequency.Step);
            var time = SeriesTime.At(instant, offset = laterOffsets.GetValueOrDefault(instant, offset));
            yield return (time, (int)Math.Clamp(frequency.Steps(Times[Values.Length - 1], time) ?? step, 1, horizon));
        }
    }
}

/// <summary>Counts the series of a <see cref="History"/>, their gaps, and the rows that they leave out.</summary>
internal sealed class SeriesCounts
{
    /// <summary>More than a notice lists.</summary>
    public const int MaxNames = 100;

    private const double MissingShare = 0.12;

    public int Series { get; set; }

    /// <summary>The first names of the series that have no target.</summary>
    public string[] Empty { get; set; } = [];

    public long Gaps { get; set; }

    public long Beyond { get; set; }

    public long Repeated { get; set; }

    /// <summary>The rows with a target outside the plan's opening hours.</summary>
    public long Closed { get; set; }

    /// <summary>The periods without rows.</summary>
    public long Zeros { get; set; }

    /// <summary>The rows without a target in periods that have others with one.</summary>
    public long Unsummed { get; set; }

    /// <summary>The rows with a target in a last period that was left out.</summary>
    public long Incomplete { get; set; }

    /// <summary>The share of the last period that precedes its latest row.</summary>
    public double LastReach { get; set; }

    /// <summary>The largest such share among the earlier periods.</summary>
    public double EarlierReach { get; set; }

    /// <summary>Raises the notices about all parts of a table.</summary>
    /// <exception cref="InvalidDataException">No target is known.</exception>
    public static void Report(ForecastPlan plan, SeriesCounts[] parts, Action<Notice>? notice)
    {
        long closedRows = parts.Sum(static part => part.Closed);
        if (parts.All(static part => part.Series == 0))
        {
            string when = closedRows > 0 ? " within the model's opening hours" : "";
            throw new InvalidDataException($"no row{when} has a value of '{plan.Target}': a forecast needs the past values");
        }

        ReportClosedTimes(plan, closedRows, notice);

        if (parts.SelectMany(static part => part.Empty).Order(StringComparer.Ordinal).ToArray() is [_, ..] empty)
        {
            notice?.Invoke(NoticeCode.UnusedRows, $"left out the series {NameLookup.List(empty)}, which have no value of '{plan.Target}'");
        }

        if (parts.Sum(static part => part.Gaps) is > 0 and var gaps)
        {
            notice?.Invoke(NoticeCode.MissingValues,
                $"{Plural.Count(gaps, "step")} of {plan.Frequency} without '{plan.Target}' "
                + $"{Plural.Choose(gaps, "counts as a gap", "count as gaps")}");
        }

        if (parts.Sum(static part => part.Zeros) is > 0 and var zeros)
        {
            notice?.Invoke(NoticeCode.MissingValues,
                $"{Plural.Count(zeros, plan.SummedBy!)} of a series "
                + $"{Plural.Choose(zeros, "has no rows, and counts", "have no rows, and count")} as 0");
        }

        if (parts.Sum(static part => part.Unsummed) is > 0 and var unsummed)
        {
            notice?.Invoke(NoticeCode.MissingValues,
                $"{Plural.Count(unsummed, "row")} without '{plan.Target}' added nothing to the {plan.SummedBy}");
        }

        if (parts.Sum(static part => part.Incomplete) is > 0 and var incomplete)
        {
            notice?.Invoke(NoticeCode.UnusedRows,
                $"the last {plan.SummedBy} is incomplete, so it is forecast too, without its {Plural.Count(incomplete, "row")}");
        }
        else if (parts.Max(static part => part.LastReach) + MissingShare < parts.Max(static part => part.EarlierReach))
        {
            notice?.Invoke(NoticeCode.MissingValues,
                $"the rows end partway through the last {plan.SummedBy}: if it is incomplete, remove its rows, since its "
                + $"{plan.Sums!.Noun} {(plan.Sums.IsAdditive ? "is too low" : "may still change")}");
        }

        if (parts.Sum(static part => part.Beyond) is > 0 and var beyond)
        {
            notice?.Invoke(NoticeCode.UnusedRows,
                $"left out {Plural.Count(beyond, "row")} beyond the horizon of {Plural.Count(plan.Horizon, "step")}");
        }

        if (parts.Sum(static part => part.Repeated) is > 0 and var repeated)
        {
            notice?.Invoke(NoticeCode.AmbiguousValues,
                $"{Plural.Count(repeated, "local time is", "local times are")} repeated where daylight saving time ends, "
                + "and the mean of both targets counts");
        }
    }

    private static void ReportClosedTimes(ForecastPlan plan, long closedRows, Action<Notice>? notice)
    {
        OpeningHours? opening = plan.Frequency.Unit == StepUnit.BusinessDay ? OpeningHours.BusinessDays : plan.Frequency.Opening;
        if (opening is null || !plan.SkipsClosedTimes) return;

        string closed = opening.DescribeClosed();
        notice?.Invoke(NoticeCode.ClosedTimes,
            $"the training data has few or no values of '{plan.Target}' {closed}, so forecasts skip those times");
        if (closedRows == 0) return;
        notice?.Invoke(NoticeCode.UnusedRows,
            $"left out {Plural.Count(closedRows, "row")} {closed}: to forecast those times, train a new model on data that often has them");
    }
}
