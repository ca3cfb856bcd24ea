using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Texts;

namespace Skein.Workloads;

/// <summary>Describes prepared data for the user: its split, target, column types, notices and warnings.</summary>
internal static class DataReport
{
    public const int MostLabels = 6;

    private const int MostNames = 40;

    public static IReadOnlyList<string> Of(PreparedTable table)
    {
        Target target = table.Preprocessor.Target;
        string test = table.TestData is null ? "" : $"; {table.TestData.Name}: {table.TestRows:N0} test rows";
        return Printable(
        [
            $"{table.Table.Name}: {RowsOf(table.Split.TrainingRows, table.Split.ValidationRows)}{test}",
            target.IsAbsent ? $"  {"target",-11} none (all rows count as normal)" : $"  {"target",-11} {target.Name} ({TaskOf(target)})",
            .. table.Profile.Columns.Where(column => column.Name != table.Columns[^1].Name).GroupBy(static column => column.Type)
                .OrderBy(static type => type.Key)
                .Select(static type => $"  {type.Key.ToName(),-11} {Some([.. type.Select(static column => column.Name)], MostNames)}"),
            .. table.Notices.Select(static notice => $"note: {notice}"),
            .. NoteImages(table),
            .. table.Warnings.Select(static warning => $"warning: {warning}"),
        ]);
    }

    public static IReadOnlyList<string> Of(PreparedImages images)
    {
        string test = images.Test is null ? "" : $"; {images.Test.Classes.Count:N0} test images";
        return Printable(
        [
            $"{images.Name}: {images.Training.Classes.Count:N0} training and {images.Validation.Classes.Count:N0} validation images{test}",
            $"  {"target",-11} {TaskOf(images.Target)}",
            $"  {"input",-11} {images.Preprocessing.Shape}",
            .. images.Notices.Select(static notice => $"note: {notice}"),
            .. images.Warnings.Select(static warning => $"warning: {warning}"),
        ]);
    }

    public static IReadOnlyList<string> Of(PreparedTexts texts, string model, double meanTokens, int truncated, int context, int longest)
    {
        string test = texts.Test is null ? "" : $"; {texts.Test.Count:N0} test rows";
        string cut = $"warning: {truncated:N0} text(s) are truncated to {context:N0} tokens; --context allows up to {longest:N0}";
        return Printable(
        [
            $"{texts.Name}: {RowsOf(texts.Training.Count, texts.Validation.Count)}{test}",
            $"  {"model",-11} {model}",
            $"  {"target",-11} {texts.Target.Name} ({TaskOf(texts.Target)})",
            $"  {"text",-11} {texts.Column} ({meanTokens:N0} tokens on average)",
            .. texts.Notices.Select(static notice => $"note: {notice}"),
            .. texts.Warnings.Select(static warning => $"warning: {warning}"),
            .. truncated > 0 ? [cut] : (string[])[],
        ]);
    }

    private static string[] NoteImages(PreparedTable table)
    {
        var keys = table.Profile.Columns.Where(static column => column is { Type: ColumnType.Identifier, Min: null });
        return File.Exists(table.Table.Name) && ImageTable.FindPaths(table.Table, [.. keys.Select(static key => key.Name)]) is { } paths
            ? [$"note: column '{paths}' names images, which are not read; to train on them instead, pass --image-column {paths}"]
            : [];
    }

    private static string RowsOf(long training, long validation) =>
        validation == 0 ? $"{training:N0} training rows" : $"{training:N0} training and {validation:N0} validation rows";

    private static string TaskOf(Target target) => target.IsClassification
        ? $"classification, {target.Labels.Count} classes: {Some([.. target.Labels.Zip(target.Shares, ShareOf)], MostLabels)}"
        : target.IsSkewed ? $"regression of a skewed amount, mean {target.Baseline:G5}"
        : target.Mean is { } mean ? $"regression, mean {mean:G5}"
        : $"regression, mean {target.Center:G5}, standard deviation {target.Spread:G5}";

    private static string ShareOf(string label, double share) => $"{label} {100 * share:0.#}%";

    // Names and labels come from files, and must not control the terminal.
    public static string[] Printable(string[] lines) =>
        [.. lines.Select(static line => string.Concat(line.Select(static letter => char.IsControl(letter) ? ' ' : letter)))];

    public static string Some(string[] names, int most) =>
        string.Join(", ", names.Take(most)) + (names.Length > most ? $" and {names.Length - most} more" : "");
}
