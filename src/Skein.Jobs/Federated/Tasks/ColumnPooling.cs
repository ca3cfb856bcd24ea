using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Federated.Statistics;

namespace Skein.Jobs;

/// <summary>Fits a table's preprocessing across a federation: what the coordinator asks, what a party answers, and the result.</summary>
internal static class ColumnPooling
{
    private const int MostNewValues = 5000;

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
        MaximumCategories = MostNewValues,
    };

    /// <summary>Returns the values of some of a party's rows.</summary>
    public static LocalColumns ColumnsOf(DataSchema schema, SchemaRows table, int[] rows)
    {
        var columns = new LocalColumns(rows.Length);
        foreach (string name in NumbersOf(schema.Target)) columns.AddNumbers(name, rows.Select(row => table.Targets[row]));
        foreach ((SchemaColumn column, Column cells) in schema.Inputs.Zip(table.Inputs))
        {
            foreach ((int element, string name) in NumbersOf(column).Index())
            {
                columns.AddNumbers(name, rows.Select(row => column.Type != ColumnType.Vector ? cells.Numbers[row]
                    : cells.Vectors[row] is { Length: > 0 } vector ? vector[element] : double.NaN));
            }

            if (column.Type == ColumnType.Category) columns.AddCategories(column.Name, rows.Select(row => cells.Texts[row]));
            if (column.Type is not (ColumnType.Text or ColumnType.Sequence)) continue;
            columns.AddTokens(column.Name, rows.Select(row => column.TokensOf(cells.Texts[row])), column.Length);
        }

        return columns;
    }

    public static TablePreprocessor Fit(DataSchema schema, PooledStatistics statistics)
    {
        Target target = schema.ToTarget();
        ColumnSummary values = Summarize(schema.Target, statistics, keepsConstants: false);
        if (values.Scales is [var (center, spread)]) target = target with { Center = center, Spread = spread };
        return new([.. schema.Inputs.Select(column => Summarize(column, statistics, !schema.HasTarget).ToEncoder())], target);
    }

    private static ColumnSummary Summarize(SchemaColumn column, PooledStatistics statistics, bool keepsConstants)
    {
        NumberStatistics[] numbers = [.. NumbersOf(column).Select(name => statistics.Numbers[name])];
        // The first and last date would be single rows' values, so the span is that of evenly spread dates with the same moments.
        (double mean, double radius) = numbers is [var dates] ? (dates.Mean, Math.Max(1, Math.Sqrt(3) * dates.Deviation)) : default;
        return new(column.Name, column.Type)
        {
            Scales = Array.ConvertAll(numbers, one => ((float)one.Mean, SpreadOf(one))),
            HasMissing = numbers.Any(one => one.Count < statistics.Rows),
            Dates = (mean - radius, mean + radius),
            HasTime = column.HasTime,
            DayFirst = column.DayFirst,
            Values = statistics.Categories.GetValueOrDefault(column.Name, []),
            Length = column.Length,
        };

        float SpreadOf(NumberStatistics one) =>
            (float)one.Deviation is > 0 and var spread ? spread : keepsConstants ? ColumnSummary.SpreadOfConstant(one.Mean) : 1;
    }

    // A column's numbers are summed under its own name, or under one name for each element of a vector.
    private static IEnumerable<string> NumbersOf(SchemaColumn column) => column.Type switch
    {
        _ when column.Name == Table.NoTarget => [],
        ColumnType.Number or ColumnType.DateTime => [column.Name],
        ColumnType.Vector => Enumerable.Range(0, column.Length).Select(element => $"{column.Name}[{element}]"),
        _ => [],
    };
}
