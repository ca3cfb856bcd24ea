using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Federated.Devices.Statistics;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>Fits a table's preprocessing across a federation: what the coordinator asks, what a party answers, and the result.</summary>
/// <remarks>
/// Each query has the same protection as an update; <c>SurveyTests</c> and <c>DeviceStatisticsTests</c> check this. With <c>--privacy
/// clients</c> and no secure aggregation, the trusted coordinator adds the noise.
/// </remarks>
internal static class ColumnPooling
{
    private const int MaxNewValues = 5000, LongestCountedVector = 256;

    // A standard deviation of so many robust spreads comes from a few values.
    private const double InflatedDeviation = 2;

    public static StatisticsPlan PlanOf(DataSchema schema) => new(
        [
            .. from column in schema.Inputs.Append(schema.Target)
               from name in NumbersOf(column)
               select new NumberPlan(name, column.Minimum, column.Maximum),
        ],
        [
            .. schema.Inputs.Where(static column => column.Type is ColumnType.Category or ColumnType.Text or ColumnType.Sequence)
                .Select(static column => new CategoryPlan(column.Name, column.Values) { HasTokens = column.Type != ColumnType.Category }),
        ])
    {
        MinimumCount = schema.MinimumCount,
        MaximumCategories = MaxNewValues,
        Histograms = [.. schema.Inputs.Append(schema.Target).Where(static one => one.Length <= LongestCountedVector).SelectMany(NumbersOf)],
    };

    /// <summary>Returns the values of some of a party's rows. A category counts once for each group, if there are any.</summary>
    public static LocalColumns ColumnsOf(DataSchema schema, SchemaRows table, int[] rows)
    {
        var columns = new LocalColumns(rows.Length);
        string[]? groups = table.Groups is { } all ? Array.ConvertAll(rows, row => all[row]) : null;
        foreach ((string name, Func<int, double> read) in ListNumbers(schema, table)) columns.AddNumbers(name, rows.Select(read));
        foreach ((SchemaColumn column, Func<int, IEnumerable<string>> read) in ListTokens(schema, table))
        {
            if (groups is null) columns.AddTokens(column.Name, rows.Select(read), CountMaxTokens(column));
            else columns.AddGroupedTokens(column.Name, rows.Select(read), CountMaxTokens(column), groups);
        }

        return columns;
    }

    /// <summary>Returns each name under which numbers are summed, with the reader of a row's value.</summary>
    public static IEnumerable<(string Name, Func<int, double> Read)> ListNumbers(DataSchema schema, SchemaRows table)
    {
        foreach (string name in NumbersOf(schema.Target)) yield return (name, row => table.Targets[row]);
        foreach ((SchemaColumn column, Column cells) in schema.Inputs.Zip(table.Inputs))
        {
            foreach ((int element, string name) in NumbersOf(column).Index())
            {
                yield return (name, row => column.Type != ColumnType.Vector ? cells.Numbers[row]
                    : cells.Vectors[row] is { Length: > 0 } vector ? vector[element] : double.NaN);
            }
        }
    }

    /// <summary>Returns each column that has a vocabulary, with the reader of a row's categories or tokens.</summary>
    public static IEnumerable<(SchemaColumn Column, Func<int, IEnumerable<string>> Read)> ListTokens(DataSchema schema, SchemaRows table)
    {
        foreach ((SchemaColumn column, Column cells) in schema.Inputs.Zip(table.Inputs))
        {
            if (column.Type is not (ColumnType.Category or ColumnType.Text or ColumnType.Sequence)) continue;
            yield return (column, row => TokensOf(column, cells.Texts[row]));
        }
    }

    /// <summary>Returns the most categories or tokens of one row.</summary>
    public static int CountMaxTokens(SchemaColumn column) => column.Type == ColumnType.Category ? 1 : column.Length;

    /// <summary>Returns the preprocessing. No value in it lies beyond the <paramref name="minimumGroups"/> outermost ones.</summary>
    public static TablePreprocessor Fit(
        DataSchema schema, PooledStatistics statistics, bool isLinear = false, bool growsTrees = false, int minimumGroups = 1)
    {
        if (statistics.HasEarlierDevices)
        {
            NoticeLog.Raise(NoticeCode.OutOfRange,
                "the stored statistics have no histograms, so the columns and the target are scaled by their mean and standard deviation, "
                + "which an extreme value distorts: pass --new-run to compute them again");
        }

        if (schema.HasTarget && !growsTrees && schema.Inputs.FirstOrDefault(static one => one.Type == ColumnType.Text) is { } text)
        {
            NoticeLog.Raise(NoticeCode.ModelChoice,
                $"a federation reads the words of '{text.Name}' and never TF-IDF, so it may be less accurate than skein train");
        }

        // A linear regression takes its features and its target without logarithms.
        bool mayBeSkewed = !isLinear || schema.Target.Type != ColumnType.Number;
        TablePreprocessor preferred = FitScales(schema, statistics, mayBeSkewed, growsTrees, minimumGroups);
        if (!statistics.NeedsPlainScales || FindSkewed(preferred) is not { } skewed) return preferred;
        NoticeLog.Raise(NoticeCode.ModelChoice,
            $"'{skewed}' is a skewed amount, but this training began with a linear scale: a --new-run may fit it better");
        return FitScales(schema, statistics, mayBeSkewed: false, growsTrees, minimumGroups);
    }

    /// <summary>Like <see cref="Fit"/>, with given scales and without notices.</summary>
    public static TablePreprocessor FitScales(
        DataSchema schema, PooledStatistics statistics, bool mayBeSkewed, bool growsTrees, int minimumGroups)
    {
        var pooled = new Pooled(schema, statistics, minimumGroups);
        Dictionary<string, double?[]> quantiles = [];
        foreach (SchemaColumn column in schema.Inputs.Where(column => schema.HasTarget && column.Type == ColumnType.Number))
        {
            if (pooled.FindHistogram(column.Name)?.SketchShared() is not { Count: > 0 } sketch) continue;
            quantiles[column.Name] = ReferenceRows.QuantilesOf(share => sketch.Quantiles(share)[0]);
        }

        ColumnEncoder[] encoders = [.. schema.Inputs.Select(column => Summarize(column, pooled, mayBeSkewed).ToEncoder())];
        return new(encoders, FitTarget(pooled, mayBeSkewed))
        {
            // A network's stored federation pins the text of this preprocessing, which lacks the field if there are no histograms.
            Quantiles = quantiles.Count > 0 || growsTrees ? quantiles : null,
        };
    }

    /// <summary>Returns whether an input may be empty: as the schema says, or else as exact statistics show.</summary>
    public static bool MayBeEmpty(SchemaColumn column, PooledStatistics statistics) => column.MayBeEmpty
        ?? (statistics.CategoriesWithEmptyCells.Contains(column.Name)
            || NumbersOf(column).Any(name => statistics.Numbers[name].Count < statistics.Rows));

    /// <summary>Names the columns whose agreed scale a site's extreme values have distorted, as they can without histograms.</summary>
    public static void CheckScales(LocalColumns columns, TablePreprocessor agreed)
    {
        var scales = agreed.Columns.OfType<NumberEncoder>().Where(static one => one.LogScale is null)
            .Select(static one => (one.Name, one.Spread)).ToList();
        if (agreed.Target is { IsClassification: false, IsAbsent: false } target) scales.Add((target.Name, target.Spread));
        foreach ((string name, float spread) in scales)
        {
            var sketch = new NumberSketch();
            foreach (double value in columns.NumbersOf(name)) sketch.Add((float)value);
            if (sketch.FindBulk(TargetStatistics.ExtremeGap) is not var (low, high, outside) || spread <= high - low) continue;
            NoticeLog.Raise(NoticeCode.OutOfRange,
                $"{Plural.Count(outside, "extreme value")} of '{name}' {Plural.Choose(outside, "lies", "lie")} outside {low} to {high}, "
                + $"and the federation's scale of {spread} hardly tells the others apart: if they are placeholders, "
                + "pass --missing in a new federation");
        }
    }

    private static IReadOnlyCollection<string> TokensOf(SchemaColumn column, string? text)
    {
        if (column.Type != ColumnType.Category) return column.TokensOf(text);
        return string.IsNullOrEmpty(text) ? [] : [text];
    }

    private static string? FindSkewed(TablePreprocessor table) => table.Target.IsSkewed
        ? table.Target.Name
        : table.Columns.FirstOrDefault(static column => column is NumberEncoder { LogScale: not null })?.Name;

    private static Target FitTarget(Pooled pooled, bool mayBeSkewed)
    {
        (DataSchema schema, PooledStatistics statistics, _) = pooled;
        Target target = schema.ToTarget();
        if (!NumbersOf(schema.Target).Any()) return target;
        NumberStatistics values = statistics.Numbers[target.Name];
        PooledHistogram? histogram = pooled.FindHistogram(target.Name);
        // The sites warn of their own extreme values.
        if (histogram is not null) target = TargetStatistics.Check(target, histogram.SketchAll(), warnings: []);
        if (target is { Low: { } low, High: { } high }) target = target with { Low = histogram!.Limit(low), High = histogram.Limit(high) };
        NumberSketch? clamped = histogram?.Sketch(target.Low ?? float.MinValue, target.High ?? float.MaxValue);
        (double mean, double deviation) = target.Low is null ? ChooseMoments(values, histogram) : clamped!.Moments();
        return TargetStatistics.Scale(target, mayBeSkewed ? clamped : null, (float)mean, (float)deviation);
    }

    private static ColumnSummary Summarize(SchemaColumn column, Pooled pooled, bool mayBeSkewed)
    {
        (DataSchema schema, PooledStatistics statistics, int minimumGroups) = pooled;
        NumberStatistics[] numbers = [.. NumbersOf(column).Select(name => statistics.Numbers[name])];
        PooledHistogram?[] histograms = [.. NumbersOf(column).Select(pooled.FindHistogram)];
        NumberSketch?[] sketches = Array.ConvertAll(histograms, static histogram => histogram?.SketchShared());
        (float, float)[] scales = [.. numbers.Zip(sketches, ScaleOf)];
        ColumnSummary summary = column.Type == ColumnType.Number && sketches is [{ } sketch]
            ? NumberFit.Describe(column.Name, sketch, scales[0], offset: 0, mayBeSkewed)
            : new(column.Name, column.Type) { Scales = scales };
        bool mayBeEmpty = MayBeEmpty(column, statistics);
        IReadOnlyList<string> known = statistics.Categories.GetValueOrDefault(column.Name, []);
        return summary with
        {
            // The least and the greatest value are single rows', and are known only roughly.
            Range = null,
            HasMissing = mayBeEmpty,
            Dates = column.Type == ColumnType.DateTime ? SpanOf(numbers[0], histograms[0]) : default,
            HasTime = column.HasTime,
            DayFirst = column.DayFirst,
            Values = mayBeEmpty && column.Type == ColumnType.Category ? [.. known.Union([""])] : known,
            Length = column.Length,
        };

        (float, float) ScaleOf(NumberStatistics one, NumberSketch? values)
        {
            // If only a few groups differ from all others, the moments would give their value away.
            if (minimumGroups > 1 && values is { Distinct: 1 } && (float)one.Deviation > 0)
            {
                return (values.Minimum, (float)Math.ScaleB(1, Math.ILogB(one.Deviation)));
            }

            // The moments are exact and the quantiles are not, so the moments stay wherever they describe most rows.
            if (values is not null && EncoderFit.ScaleOf(values) is var robust && one.Deviation > InflatedDeviation * robust.Spread)
            {
                return robust;
            }

            if ((float)one.Deviation > 0) return ((float)one.Mean, (float)one.Deviation);
            return ((float)one.Mean, schema.HasTarget ? 1 : ColumnSummary.SpreadOfConstant(one.Mean));
        }
    }

    private static (double, double) SpanOf(NumberStatistics dates, PooledHistogram? histogram)
    {
        if (histogram?.SketchAll().FindBulk(DateFit.FarGap) is var (first, last, _)) return (histogram.Limit(first), histogram.Limit(last));
        // The first and last date would be single rows' values, so the span is that of evenly spread dates with the same moments.
        (double mean, double deviation) = ChooseMoments(dates, histogram);
        double radius = Math.Max(1, Math.Sqrt(3) * deviation);
        return (mean - radius, mean + radius);
    }

    // A histogram has one value of each group, so it can miss a placeholder that decides the exact moments of all rows.
    private static (double Mean, double Deviation) ChooseMoments(NumberStatistics column, PooledHistogram? histogram) =>
        histogram is { HidesExtremes: true } && histogram.SketchAll().Moments() is { Deviation: > 0 } usual
        && column.Deviation > DateFit.FarGap * usual.Deviation
            ? usual
            : (column.Mean, column.Deviation);

    // A column's numbers are summed under its own name, or under one name for each element of a vector.
    private static IEnumerable<string> NumbersOf(SchemaColumn column) => column.Type switch
    {
        _ when column.Name == Table.NoTarget => [],
        ColumnType.Number or ColumnType.DateTime => [column.Name],
        ColumnType.Vector => Enumerable.Range(0, column.Length).Select(element => $"{column.Name}[{element}]"),
        _ => [],
    };

    private sealed record Pooled(DataSchema Schema, PooledStatistics Statistics, int MinimumGroups)
    {
        public PooledHistogram? FindHistogram(string name) =>
            PooledHistogram.Of(Statistics.Numbers[name], Schema.MinimumCount, MinimumGroups);
    }
}
