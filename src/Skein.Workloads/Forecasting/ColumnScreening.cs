using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Finds the provisional columns that are unrelated to the smoothing's errors before the test span. Trees would split on them by chance,
/// and the model would then store their values. Collective, with the same result on any number of ranks.
/// </summary>
/// <remarks>
/// Each column divides the errors into groups: by its category, or by its number's level and by its own smoothing error. It is tested at
/// every lag up to the horizon, and at the same step if a history can supply it in advance. A column that is constant in each series is
/// related if the series that share a value err alike at the same times.
/// </remarks>
internal sealed class ColumnScreening
{
    /// <summary>The most values of a column that marks events.</summary>
    public const int MaxMarks = 10;

    private const int MaxLags = 28, TimeStrata = 64, Quartiles = 4;

    // Numbers are grouped by their rounded standard score, up to this size.
    private const int LargestScore = 2, NumberGroups = (2 * LargestScore) + 1;

    private const int NoGroup = -1;

    private readonly ForecastPlan plan;
    private readonly ReadingGroup group;
    private readonly (TimeSeries Series, double[] Errors)[] fitted;

    public ColumnScreening(ForecastPlan plan, TimeSeries[] series, double testFrom, ReadingGroup group)
    {
        this.plan = plan;
        this.group = group;
        fitted = Array.ConvertAll(series, one => (one, MeasureErrors(one.Values[..Backtest.StepsBefore(one, testFrom)], plan.Smoothing)));
    }

    /// <summary>Returns whether the column at an index explains more of the errors than chance would.</summary>
    public bool IsRelated(int column)
    {
        long varyingSeries = group.Total(fitted.Count(one => ListCells(one, column).Distinct().Skip(1).Any()));
        if (varyingSeries == 0) return TestConstant(column);

        if (plan.Columns[column].Categories is { } categories)
        {
            return TestLags(column, categories.Count, static ids => Array.ConvertAll(ids, GroupCategory));
        }

        Smoothing linear = plan.Smoothing with { LogScale = 0 };
        if (TestLags(column, NumberGroups, GroupNumbers)) return true;
        return TestLags(column, NumberGroups, cells => GroupNumbers(MeasureErrors(cells, linear)));
    }

    // In units of their mean absolute value; NaN in gaps, in the first season and for a constant series.
    private static double[] MeasureErrors(double[] values, Smoothing smoothing)
    {
        double[] errors = new SmoothedSeries(values, smoothing).Errors;
        errors.AsSpan(0, Math.Min(smoothing.Season, errors.Length)).Fill(double.NaN);
        double unit = errors.Where(double.IsFinite).DefaultIfEmpty().Average(Math.Abs);
        return Array.ConvertAll(errors, error => error / unit);
    }

    private static IEnumerable<double> ListCells((TimeSeries Series, double[] Errors) one, int column) =>
        one.Series.Columns[column].Take(one.Errors.Length).Where(double.IsFinite);

    private static int GroupCategory(double id) => double.IsNaN(id) ? NoGroup : (int)id - 1;

    private static int[] GroupNumbers(double[] cells)
    {
        double[] known = [.. cells.Where(double.IsFinite).DefaultIfEmpty()];
        double mean = known.Average();
        double deviation = Math.Sqrt(known.Average(cell => (cell - mean) * (cell - mean)));
        return Array.ConvertAll(cells, cell =>
        {
            double score = Math.Round((cell - mean) / deviation);
            return double.IsNaN(score) ? NoGroup : LargestScore + (int)Math.Clamp(score, -LargestScore, LargestScore);
        });
    }

    private bool TestLags(int column, int groupCount, Func<double[], int[]> divide)
    {
        // A period without rows has only copies of earlier cells.
        bool hasFilledPeriods = plan.Sums?.IsAdditive == true;
        int firstLag = MayBePlanned(column) ? 0 : 1;
        int lags = Math.Min(plan.Horizon, MaxLags) + 1 - firstLag;
        GroupedErrors[] tests = [.. Enumerable.Range(0, lags).Select(_ => new GroupedErrors(strata: 1, groupCount))];
        foreach ((TimeSeries series, double[] errors) in fitted)
        {
            int[] groups = divide(series.Columns[column][..errors.Length]);
            for (int step = 0; hasFilledPeriods && step < groups.Length; step++)
            {
                if (series.Values[step] == 0) groups[step] = NoGroup;
            }

            foreach ((int index, GroupedErrors test) in tests.Index())
            {
                int lag = firstLag + index;
                for (int step = lag; step < errors.Length; step++) test.Add(stratum: 0, groups[step - lag], errors[step]);
            }
        }

        GroupedErrors.Merge(tests, group);
        return tests.Any(test => test.HaveDifferentMeans(lags));
    }

    // The prices and quantities of a period's transactions explain its total, but nobody knows them in advance.
    private bool MayBePlanned(int column)
    {
        if (plan.Columns[column].Use == ColumnUse.Past) return false;
        if (plan.Sums is null) return true;
        double[] values = group.Concat(fitted.SelectMany(one => ListCells(one, column)).Distinct().Take(MaxMarks + 1).ToArray());
        return values.Distinct().Count() <= MaxMarks;
    }

    private bool TestConstant(int column)
    {
        double[] values = Array.ConvertAll(fitted, one => ListCells(one, column).FirstOrDefault(double.NaN));
        IReadOnlyList<string>? categories = plan.Columns[column].Categories;
        int[] groups = categories is null ? GroupByQuartile(values) : Array.ConvertAll(values, GroupCategory);
        var test = new GroupedErrors(TimeStrata, categories?.Count ?? (2 * Quartiles));
        foreach ((int at, (TimeSeries series, double[] errors)) in fitted.Index())
        {
            for (int step = 0; step < errors.Length; step++)
            {
                ulong stratum = ValidationSplit.Mix(SortedValues.OrderedBits(series.Times[step].Instant)) % TimeStrata;
                test.Add((int)stratum, groups[at], errors[step]);
            }
        }

        GroupedErrors.Merge([test], group);
        return test.HaveDifferentMeans(tests: 1);
    }

    // The values that equal a quartile are a group too, so a frequent value is apart from those on either side.
    private int[] GroupByQuartile(double[] values)
    {
        var sorted = new SortedValues(group, Array.FindAll(values, double.IsFinite));
        int edgeCount = sorted.Count == 0 ? 0 : Quartiles - 1;
        double[] edges = [.. Enumerable.Range(1, edgeCount).Select(at => sorted[at * sorted.Count / Quartiles])];
        return Array.ConvertAll(values, value => double.IsNaN(value) ? NoGroup : edges.Sum(edge => 1 + value.CompareTo(edge)));
    }
}
