namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>Implements <c>--frequency</c>: turns transactions into one row for each series and period. Immutable.</summary>
/// <remarks>
/// A period is named by its start. To append empty periods, a user adds a row with a target of 0 at the end of the last. The other columns
/// of an empty period get the median of the previous five periods.
/// </remarks>
/// <param name="period">Hour, day, week (from Monday) or month, in lower case.</param>
/// <param name="perPeriod">The value of <c>--per-period</c>, or null. For a count, the reader gives each row a target of 1.</param>
internal sealed class PeriodSums(string period, string? perPeriod = null)
{
    public const string Count = "count";

    private const int Neighbours = 5;

    // Two weeks of days, so that a weekday on which a shop closes early is among them twice.
    private const int ComparedPeriods = 14, FewestCompared = 3, PeriodsPerException = 10;
    private const double NegligibleShare = 0.05;

    /// <summary>The name of a period's value in messages.</summary>
    public string Noun { get; } = perPeriod switch
    {
        null => "sum",
        "sum" or "mean" or Count => perPeriod,
        "last" => "last value",
        _ => throw new ArgumentException($"'{perPeriod}' is not sum, mean, count or last"),
    };

    /// <summary>Whether the rows add up, so that a period without any is 0 instead of a gap.</summary>
    public bool IsAdditive => perPeriod is null or "sum" or Count;

    public Frequency Frequency { get; } = period switch
    {
        "hour" => new(SeriesTime.Hour, StepUnit.Second),
        "day" => new(SeriesTime.Day, StepUnit.Second),
        "week" => new(7 * SeriesTime.Day, StepUnit.Second),
        "month" => new(1, StepUnit.Month),
        _ => throw new ArgumentException($"'{period}' is not hour, day, week or month"),
    };

    /// <summary>Returns whether every time in a notation lies in one period.</summary>
    public bool Fits(TimeColumn time) => time.Notation switch
    {
        TimeNotation.CompactDate => period != "hour" || time.Pattern is not null,
        TimeNotation.OrdinalDate => period != "hour",
        TimeNotation.Week => period == "week",
        TimeNotation.Month => period == "month",
        var notation => notation == TimeNotation.Date,
    };

    /// <summary>Returns the start of a time's period on its local clock. Only an hour keeps the offset from UTC.</summary>
    public SeriesTime StartOf(SeriesTime time) => period switch
    {
        "hour" => time with { Clock = Math.Floor(time.Clock / SeriesTime.Hour) * SeriesTime.Hour },
        "day" => SeriesTime.Of(time.Date.Date),
        "week" => new((Math.Floor(time.Clock / SeriesTime.Day) - Frequency.WeekdayOf(time.Clock)) * SeriesTime.Day),
        _ => SeriesTime.Of(new(time.Date.Year, time.Date.Month, 1)),
    };

    /// <summary>Whether a last sum or count is left out if the rows end well before those of nearly all recent periods did.</summary>
    public bool SkipsIncomplete { get; init; }

    /// <summary>Returns the latest time with a target in each of the last periods, for <see cref="FindEnd"/>.</summary>
    public SeriesTime[] ListLatest(History rows) => ListLatest(rows.Times.Where((_, row) => !double.IsNaN(rows.Targets[row])));

    /// <summary>Returns the start of the last period with a target, or the instant before it if that period is left out.</summary>
    /// <param name="times">The <see cref="ListLatest(History)"/> of all parts of a table.</param>
    public double FindEnd(IEnumerable<SeriesTime> times)
    {
        if (ListLatest(times) is not [var last, .. var earlier]) return double.MinValue;
        double start = StartOf(last).Instant;
        if (!SkipsIncomplete || !IsAdditive || earlier.Length < FewestCompared) return start;

        // Months differ in length, so a period reaches further only if it does so from both of its ends.
        int reachingFurther = earlier.Count(time =>
            ShareBefore(time) > ShareBefore(last) + NegligibleShare && ShareAfter(time) < ShareAfter(last) - NegligibleShare);
        bool isIncomplete = reachingFurther >= earlier.Length - (earlier.Length / PeriodsPerException);
        return isIncomplete ? start - 1 : start;
    }

    /// <summary>
    /// Combines the targets of each period, and takes the mean of its numbers and the rarest of its categories. From a series' first target
    /// to the end, a sum without rows is 0. The order of the rows only decides the last value among equal times.
    /// </summary>
    /// <param name="rows">The transactions.</param>
    /// <param name="columns">Describes their columns.</param>
    /// <param name="end">The <see cref="FindEnd"/> of the whole table. Later periods get no target.</param>
    /// <param name="counts">Receives the numbers of zeros and of empty targets.</param>
    /// <exception cref="InvalidDataException">A time is implausibly far from the others.</exception>
    public History Sum(History rows, IReadOnlyList<ForecastColumn> columns, double end, SeriesCounts counts)
    {
        List<Period> all = [];
        foreach (IGrouping<string, int> series in Enumerable.Range(0, rows.Targets.Length).GroupBy(row => rows.Series[row]))
        {
            Period[] own = [.. series.GroupBy(row => StartOf(rows.Times[row]).Instant).OrderBy(static one => one.Key).Select(Total)];
            int first = Array.FindIndex(own, static one => !double.IsNaN(one.Target));
            for (int at = 0; at < own.Length; at++)
            {
                all.Add(own[at]);
                double last = Math.Min(end, at + 1 < own.Length ? own[at + 1].Start.Instant - 1 : end);
                if (!IsAdditive || first < 0 || at < first || Next(own[at].Start).Instant > last) continue;
                if ((last - own[at].Start.Instant) / Frequency.Length is > TimeSeries.FewSteps and var steps)
                {
                    throw new InvalidDataException(
                        $"{rows.Locate(own[at].Row)}: {steps:N0} {period}s without rows follow this one; check its time and the latest");
                }

                // Empty cells would tell a backtest which periods are 0, so they get the median of the periods before.
                Period[] before = own[Math.Max(0, at + 1 - Neighbours)..(at + 1)];
                double[] cells = [.. columns.Select((_, column) =>
                    Sorted(before.Select(one => one.Cells[column])) is [_, ..] known ? known[(known.Length - 1) / 2] : double.NaN)];
                for (SeriesTime time = Next(own[at].Start); time.Instant <= last; time = Next(time), counts.Zeros++)
                {
                    all.Add(new(own[at].Row, time, 0, cells));
                }
            }
        }

        return new(
            all.ConvertAll(one => rows.Series[one.Row]), all.ConvertAll(static one => one.Start), [.. all.Select(static one => one.Target)],
            [.. columns.Select((_, column) => all.Select(one => one.Cells[column]).ToArray())], at => rows.Locate(all[at].Row));

        Period Total(IGrouping<double, int> some)
        {
            double[] targets = Sorted(some.Select(row => rows.Targets[row]));
            if (some.Key > end)
            {
                counts.Incomplete += targets.Length;
                targets = [];
            }

            if (targets.Length > 0) counts.Unsummed += some.Count() - targets.Length;
            IEnumerable<double> cells = columns.Select((column, at) => Sorted(some.Select(row => rows.Columns[at][row])) switch
            {
                [] => double.NaN,
                var known => column.Categories is null && known[0] < known[^1] ? known.Average() : known[^1],
            });
            int source = some.MaxBy(row => rows.Times[row].Clock);
            foreach (int row in some.Where(row => !double.IsNaN(rows.Targets[row])))
            {
                if (some.Key == end) counts.LastReach = Math.Max(counts.LastReach, ShareBefore(rows.Times[row]));
                else counts.EarlierReach = Math.Max(counts.EarlierReach, ShareBefore(rows.Times[row]));
            }

            double target = perPeriod switch
            {
                _ when targets is [] => double.NaN,
                "mean" => targets.Average(),
                "last" => rows.Targets[some.Where(row => !double.IsNaN(rows.Targets[row])).MaxBy(row => (rows.Times[row].Instant, row))],
                _ => targets.Sum(),
            };
            return new(source, StartOf(rows.Times[source]), target, [.. cells]);
        }
    }

    private static double[] Sorted(IEnumerable<double> values) => [.. values.Where(static value => !double.IsNaN(value)).Order()];

    private SeriesTime Next(SeriesTime start) =>
        start.Date.Year == DateTime.MaxValue.Year ? new(double.MaxValue) : Frequency.Add(start, 1, new(1));

    private double ShareBefore(SeriesTime time) => (time.Clock - StartOf(time).Clock) / Frequency.Length;

    private double ShareAfter(SeriesTime time) => (Next(StartOf(time)).Clock - time.Clock) / Frequency.Length;

    private SeriesTime[] ListLatest(IEnumerable<SeriesTime> times)
    {
        Dictionary<double, SeriesTime> latest = [];
        foreach (SeriesTime time in times)
        {
            double period = StartOf(time).Instant;
            if (!latest.TryGetValue(period, out SeriesTime known) || ShareBefore(time) > ShareBefore(known)) latest[period] = time;
        }

        return [.. latest.OrderByDescending(static one => one.Key).Take(ComparedPeriods + 1).Select(static one => one.Value)];
    }

    private readonly record struct Period(int Row, SeriesTime Start, double Target, double[] Cells);
}
