using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Workloads.Tables;

/// <summary>Describes a prepared table for the user: its split, target, column types, notices and warnings.</summary>
internal static class TableReport
{
    private const int MostNames = 40, MostLabels = 6;

    public static IReadOnlyList<string> Of(PreparedTable table)
    {
        Target target = table.Preprocessor.Target;
        string test = table.TestData is null ? "" : $"; {table.TestData.Name}: {table.TestRows:N0} test rows";
        string task = target.IsClassification
            ? $"classification, {target.Labels.Count} classes: {Some(target.Labels.Zip(target.Shares, ShareOf).ToArray(), MostLabels)}"
            : $"regression, mean {target.Center:G5}, standard deviation {target.Spread:G5}";
        IEnumerable<string> lines =
        [
            $"{table.Table.Name}: {table.Split.TrainingRows:N0} training and {table.Split.ValidationRows:N0} validation rows{test}",
            $"  {"target",-11} {target.Name} ({task})",
            .. table.Profile.Columns.Where(column => column.Name != target.Name).GroupBy(static column => column.Type)
                .OrderBy(static type => type.Key)
                .Select(static type => $"  {type.Key.ToName(),-11} {Some([.. type.Select(static column => column.Name)], MostNames)}"),
            .. table.Notices.Select(static notice => $"note: {notice}"),
            .. table.Warnings.Select(static warning => $"warning: {warning}"),
        ];

        // Names and labels come from the file, and must not control the terminal.
        return [.. lines.Select(static line => string.Concat(line.Select(static letter => char.IsControl(letter) ? ' ' : letter)))];

        static string ShareOf(string label, double share) => $"{label} {100 * share:0.#}%";
    }

    private static string Some(string[] names, int most) =>
        string.Join(", ", names.Take(most)) + (names.Length > most ? $" and {names.Length - most} more" : "");
}
