using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Recommending;

namespace Skein.Export.Models;

/// <summary>Finds the columns of the training data whose values an export holds.</summary>
/// <remarks>A column that no tree splits on remains an input, but its values are not stored.</remarks>
internal static class StoredValues
{
    private const string Categories = "categories", Words = "words", Statistics = "statistics", Rows = "rows";

    /// <summary>Returns the <see cref="ModelExportResult.StoredColumns"/> of a model.</summary>
    public static IReadOnlyDictionary<string, string> List(ModelDescription description)
    {
        IEnumerable<(string Column, string Form)> found = description.PreprocessingKind switch
        {
            TablePreprocessor.Kind => ListTable(description),
            ForecastPlan.Kind => ListForecast(ForecastPlan.Of(description.Preprocessing)),
            RecommenderInput.Name => ListRecommender(RecommenderInput.Of(description)),
            _ => ListTarget(description),
        };
        OrderedDictionary<string, string> columns = [];
        foreach ((string column, string form) in found) columns.TryAdd(column, form);
        return columns;
    }

    /// <summary>Returns the lines of a summary that name all those columns.</summary>
    public static string Format(IReadOnlyDictionary<string, string> columns)
    {
        if (columns.Count == 0) return "the file's weights, and any tokenizer, can reveal training data";
        IEnumerable<string> lines = columns.GroupBy(static column => column.Value, static column => CellText.Quote(column.Key))
            .OrderBy(static form => form.Key, StringComparer.Ordinal)
            .Select(static form => $"  {form.Key,-11} {string.Join(", ", form)}");
        return string.Join(Environment.NewLine, lines.Prepend("holds training values of these columns:"));
    }

    private static IEnumerable<(string, string)> ListTable(ModelDescription description)
    {
        var table = TablePreprocessor.FromJson(description.Preprocessing!);
        bool hasRows = description.Task == ModelTasks.Anomaly && AnomalySettings.Of(description).StoredRows > 0;
        foreach (ColumnEncoder column in table.Columns.Where(static column => !column.IsUnused))
        {
            string form = column switch
            {
                _ when hasRows && !table.IsContext(column) => Rows,
                CategoryEncoder => Categories,
                TextEncoder => Words,
                _ => Statistics,
            };
            yield return (FindSource(column.Name, table.Reading?.Window), form);
        }

        if (!table.Target.IsAbsent) yield return (table.Target.Name, table.Target.IsClassification ? Categories : Statistics);
    }

    private static string FindSource(string input, SeriesWindow? window) =>
        window?.Columns.FirstOrDefault(column => window.Statistics.Any(statistic => window.NameOf(column, statistic) == input)) ?? input;

    private static IEnumerable<(string, string)> ListForecast(ForecastPlan plan)
    {
        foreach (ForecastColumn column in plan.Columns) yield return (column.Name, column.Categories is null ? Statistics : Categories);
        foreach (string column in plan.Time.ReadColumns()) yield return (column, Statistics);
        if (plan.TargetColumn is { } target) yield return (target, Statistics);
    }

    private static IEnumerable<(string, string)> ListRecommender(RecommenderInput input)
    {
        yield return (input.Columns.Item, Categories);
        if (input.Columns.Weight is { } weight) yield return (weight, Statistics);
        if (input.Columns.Time is { } time) yield return (time, Statistics);
    }

    private static IEnumerable<(string, string)> ListTarget(ModelDescription description)
    {
        string? target = (string?)description.Preprocessing?["target"]?["name"];
        if (description.Labels.Count > 0) yield return (target ?? "label", Categories);
        else if (target is not null) yield return (target, Statistics);
    }
}
