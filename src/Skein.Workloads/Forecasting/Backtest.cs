using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>The forecasts from every origin within a span of time, whose true values are known (a rolling origin). Immutable.</summary>
/// <remarks>
/// The metrics' 95% intervals come from a jackknife over periods of at least a horizon, or over two halves. With four or more series, a
/// backtest of under four horizons uses four shorter periods. If only some series have a season, the summary counts them, and the baseline
/// is the seasonal naive forecast or the last value, whichever was better before the held-out rows.
/// </remarks>
internal sealed class Backtest
{
    /// <summary>The coverage below which the intervals mislead.</summary>
    public const double PoorCoverage = 0.65;

    // Beyond this many forecasts, each origin gets only some of the steps.
    private const int MaxForecasts = 100_000;
    private const int EnoughBlocks = 4, MaxBlocks = 10, SeveralSeries = 4;

    private readonly ForecastPlan plan;

    /// <param name="plan">The plan.</param>
    /// <param name="series">This rank's series.</param>
    /// <param name="owners">The ranks that divide the series in order. All of them call this.</param>
    /// <param name="from">The first instant that may be forecast. No origin is earlier than the step before it.</param>
    /// <param name="until">The first instant that may not.</param>
    public Backtest(ForecastPlan plan, TimeSeries[] series, ReadingGroup owners, double from, double until = double.PositiveInfinity)
    {
        (this.plan, Series) = (plan, series);
        (int First, int End)[] spans =
            Array.ConvertAll(series, one => (Math.Max(Math.Max(StepsBefore(one, from), plan.WarmUp), 1) - 1, StepsBefore(one, until)));
        int[] origins = Array.ConvertAll(spans, static span => Math.Max(0, span.End - span.First - 1));
        long all = owners.Total(origins.Sum(count => (long)count * Math.Min(plan.Horizon, count)));
        double allOrigins = owners.Total(origins.Sum(static count => (long)count)), share = Math.Max(MaxForecasts, allOrigins) / all;
        int first = (int)owners.Starts(series.Length)[owners.Rank];
        ulong known = plan.MaskKnownColumns();
        Forecasts = [.. series.Select((one, at) => Array.ConvertAll(
            Cases(one.Values, spans[at].First, spans[at].End, plan.Horizon, share, first + at), own => own with { Ahead = known }))];
        long[] starts = owners.Starts(Forecasts.Sum(static own => own.Length));
        (Count, Horizons, Division) = (starts[^1], allOrigins / plan.Horizon, owners.Size > 1 ? new(starts, owners.Rank) : null);
    }

    public TimeSeries[] Series { get; }

    /// <summary>The forecasts of each series, by origin. They read only the columns that are known in advance at their own time.</summary>
    public ForecastCase[][] Forecasts { get; }

    /// <summary>The number of forecasts on all ranks.</summary>
    public long Count { get; }

    /// <summary>The forecasts that each rank has; null if this one has all.</summary>
    public RowPartition? Division { get; }

    /// <summary>The number of whole horizons in all series: about how many of the forecasts are independent.</summary>
    public double Horizons { get; }

    public int BaselineSeason => plan.BaselineSeason ?? plan.Smoothing.Season;

    /// <summary>Returns the number of a series' steps before an instant.</summary>
    public static int StepsBefore(TimeSeries series, double instant) =>
        Array.FindIndex(series.Times, 0, series.Values.Length, time => time.Instant >= instant) is >= 0 and var at
            ? at : series.Values.Length;

    /// <summary>Returns a share of the forecasts from the origins in a range, for the steps in it. Neither is in a gap.</summary>
    public static ForecastCase[] Cases(double[] values, int first, int end, int horizon, double share, int salt)
    {
        List<ForecastCase> cases = [];
        double stride = Math.Max(1, 1 / share);
        for (int origin = first; origin < end - 1; origin++)
        {
            if (double.IsNaN(values[origin])) continue;
            double start = (ValidationSplit.Mix(((ulong)salt << 32) + (ulong)origin) >> 11) * stride / (1L << 53);
            for (double step = 1 + start; Math.Floor(step) <= Math.Min(horizon, end - 1 - origin); step += stride)
            {
                if (!double.IsNaN(values[origin + (int)step])) cases.Add(new(origin, (int)step, 0));
            }
        }

        return [.. cases];
    }

    /// <summary>Returns the mean absolute change over a season; NaN if no two values are that far apart.</summary>
    public static double NaiveError(double[] values, int season) => values.Zip(values.Skip(season), static (a, b) => Math.Abs(b - a))
        .Where(static change => !double.IsNaN(change)).DefaultIfEmpty(double.NaN).Average();

    /// <summary>Returns this rank's share of the series that have forecasts.</summary>
    public (TimeSeries Series, ForecastCase[] Cases)[] ShareOf(ReadingGroup peers) =>
        (Division is null ? peers : ReadingGroup.Alone).ShareOf([.. Series.Zip(Forecasts).Where(static one => one.Second.Length > 0)]);

    /// <summary>Returns the sum of the absolute errors of a seasonal naive forecast. Collective.</summary>
    public double SumNaiveErrors(int season, ReadingGroup peers)
    {
        var sum = new ExactSum();
        foreach ((TimeSeries series, ForecastCase[] cases) in ShareOf(peers))
        {
            foreach ((int origin, int step, _) in cases)
            {
                sum.Add(Math.Abs(SmoothedSeries.SeasonalNaive(series.Values, origin, step, season) - series.Values[origin + step]));
            }
        }

        peers.Sum(sum.Limbs);
        return sum.Value;
    }

    /// <summary>Measures a model and the seasonal naive forecast.</summary>
    /// <param name="predict">The model's <see cref="Forecaster.PredictSeries"/>.</param>
    /// <param name="warnings">The reasons to doubt the metrics that the caller knows of.</param>
    /// <param name="peers">The ranks that divide the series.</param>
    /// <param name="cancellationToken">Stops the backtest.</param>
    public TaskScore Score(
        Func<TimeSeries, ForecastCase[], ForecastValue[]> predict, IEnumerable<Notice> warnings, ReadingGroup peers,
        CancellationToken cancellationToken = default)
    {
        int season = BaselineSeason;
        int span = peers.Concat(Forecasts.Select(static own => own is [] ? 0 : own[^1].Origin - own[0].Origin + 1).Append(0).Max()).Max();
        long scoredSeries = peers.Total(ShareOf(peers).Length);
        // Forecasts less than a horizon apart have related errors, so a block is a horizon of origins. A short backtest has too few of
        // those. Several series average out their own lasting errors, so their blocks need only keep the forecasts of one time together.
        bool hasShortBlocks = plan.AllowsShortBlocks && span / plan.Horizon < EnoughBlocks && scoredSeries >= SeveralSeries;
        int blockCount = hasShortBlocks ? EnoughBlocks : Math.Clamp(span / plan.Horizon, 2, MaxBlocks);
        Errors[] blocks = [.. Enumerable.Range(0, Math.Min(span, blockCount)).Select(static _ => new Errors())];
        // Two halves could hardly ever show a win.
        bool hasShortPeriods = hasShortBlocks || blockCount == 2;
        int periods = hasShortPeriods ? EnoughBlocks : blockCount;
        var paired = new PairedErrors(periods, hasShortPeriods);
        Errors all = new(), naive = new();
        peers.Together(() => Array.ForEach(ShareOf(peers), one => Add(one.Series, one.Cases)));
        foreach (Errors errors in (Errors[])[all, naive, .. blocks]) errors.Merge(peers);
        BaselineComparison? comparison = paired.Compare(peers);
        OrderedDictionary<string, double> metrics = all.Metrics(), baseline = naive.Metrics();
        baseline.Remove("coverage");
        Notice?[] doubts =
        [
            span < plan.Horizon
                ? new(NoticeCode.FewHeldOut,
                    $"the backtest reaches only {span} of the horizon's {plan.Horizon} steps, so the metrics say nothing of the later ones")
                : null,
            metrics["coverage"] < PoorCoverage
                ? new(NoticeCode.ScoreCaveat,
                    $"only {100 * metrics["coverage"]:F0}% of the backtest's values lie between lower and upper, not 80%, so expect larger "
                    + "errors than the intervals suggest")
                : null,
        ];
        return new(Count, metrics)
        {
            Unit = "forecasts",
            Target = plan.Target,
            Loss = metrics["mae"],
            Baseline = season > 1 ? "seasonal naive" : "naive: the last value",
            BaselineMetrics = baseline,
            Intervals = MetricIntervals.Jackknife(metrics, Array.ConvertAll(blocks, static block => block.Metrics()), "coverage"),
            Comparison = comparison,
            Doubts = [.. warnings, .. doubts.OfType<Notice>()],
        };

        void Add(TimeSeries series, ForecastCase[] cases)
        {
            cancellationToken.ThrowIfCancellationRequested();
            // MASE divides by the baseline's error before the backtest (Hyndman and Koehler 2006).
            double[] earlier = series.Values[..(cases[0].Origin + 1)];
            double unit = NaiveError(earlier, season) is > 0 and var usual ? usual : NaiveError(earlier, 1);
            foreach (((int origin, int step, _), ForecastValue value) in cases.Zip(predict(series, cases)))
            {
                double actual = series.Values[origin + step];
                bool isCovered = actual >= value.Lower && actual <= value.Upper;
                all.Add(value.Prediction - actual, unit, isCovered);
                double naiveError = SmoothedSeries.SeasonalNaive(series.Values, origin, step, season) - actual;
                naive.Add(naiveError, unit, false);
                paired.Add(FindBlock(cases, hasShortPeriods ? origin + step - 1 : origin, periods), value.Prediction - actual, naiveError);
                int own = FindBlock(cases, hasShortBlocks ? origin + step - 1 : origin, blocks.Length);
                for (int block = 0; block < blocks.Length; block++)
                {
                    if (block != own) blocks[block].Add(value.Prediction - actual, unit, isCovered);
                }
            }
        }
    }

    /// <summary>Returns which of so many equal parts of a series' origins a step falls into.</summary>
    private static int FindBlock(ForecastCase[] cases, int step, int blocks) =>
        (int)((Math.Min(step, cases[^1].Origin) - cases[0].Origin) * (long)blocks / (cases[^1].Origin - cases[0].Origin + 1));

    private sealed class Errors
    {
        private double count, absolute, squared, covered, scaled, scaledCount;

        public void Add(double error, double unit, bool isCovered)
        {
            (count, absolute, squared) = (count + 1, absolute + Math.Abs(error), squared + (error * error));
            if (isCovered) covered++;
            if (unit > 0) (scaled, scaledCount) = (scaled + (Math.Abs(error) / unit), scaledCount + 1);
        }

        public void Merge(ReadingGroup peers)
        {
            double[] sums = [count, absolute, squared, covered, scaled, scaledCount];
            peers.Sum(sums);
            (count, absolute, squared, covered, scaled, scaledCount) = (sums[0], sums[1], sums[2], sums[3], sums[4], sums[5]);
        }

        // Series that have never changed have no MASE.
        public OrderedDictionary<string, double> Metrics() => new()
        {
            ["mae"] = absolute / count,
            ["rmse"] = Math.Sqrt(squared / count),
            ["mase"] = scaled / Math.Max(1, scaledCount),
            ["coverage"] = covered / count,
        };
    }
}
