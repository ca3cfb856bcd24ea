using Skein.Data.Prediction;
using Skein.Data.Prediction.Explaining;

namespace Skein.Cli.Predict;

/// <summary>Formats the result of <c>skein explain</c> for a terminal.</summary>
internal static class ImportanceTable
{
    private const int MaxColumns = 40, LongestName = 40, LongestBar = 30;

    public static string Format(ImportanceReport report, Target target)
    {
        ColumnImportance[] shown = [.. report.Columns.Take(MaxColumns)];
        int width = Math.Clamp(shown.Max(static column => column.Name.Length), "column".Length, LongestName);
        string meaning = report.Measure switch
        {
            PermutationImportance.LogLoss => "the increase in log loss",
            PermutationImportance.Rmse => "the increase in RMSE",
            _ when target.IsAbsent => "the mean change in the anomaly score",
            _ => $"the data has no '{target.Name}', so this is the mean change in the "
                + (target.IsClassification ? "probabilities" : "prediction"),
        };
        List<string> lines = [$"{"column".PadRight(width)}  {"importance",10}", .. shown.Select(Line)];
        if (report.Columns.Count > shown.Length) lines.Add($"and {report.Columns.Count - shown.Length:N0} more, which --json lists");
        lines.Add($"{meaning} when a column is shuffled among {report.Rows:N0} rows");
        return string.Join('\n', lines.Select(Notice.Printable));

        string Line(ColumnImportance column)
        {
            string name = column.Name.Length > width ? $"{column.Name[..(width - 1)]}…" : column.Name;
            int bar = column.Importance > 0 ? (int)Math.Round(LongestBar * column.Importance / shown[0].Importance) : 0;
            return $"{name.PadRight(width)}  {column.Importance,10:G4}  {new string('#', bar)}".TrimEnd();
        }
    }
}
