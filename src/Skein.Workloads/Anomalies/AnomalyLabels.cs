using Skein.Data;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Anomalies;

/// <summary>Decides which labels of an evaluation's <c>--target</c> mark anomalies.</summary>
internal static class AnomalyLabels
{
    private const int MaxLabels = 1000;

    /// <summary>
    /// Returns the spellings that mark anomalies: all but 0, false, no, normal, ok and benign, or else the rarer label of two. Collective.
    /// </summary>
    /// <exception cref="InvalidDataException">The column is absent, or does not say which rows are normal.</exception>
    public static HashSet<string> Find(Table table, string column)
    {
        var rows = table.Group.Run(() => Count(table, column)).SelectMany(static share => share)
            .AggregateBy(static label => label.Key, 0L, static (sum, label) => sum + label.Value).ToDictionary();
        if (rows.Count > MaxLabels) throw Unclear($"has more than {MaxLabels} labels");
        ILookup<string, string> meanings = rows.Keys.ToLookup(LabelLookup.MeaningOf);
        string[] normal = [.. meanings.Select(static same => same.Key).Intersect(["0", "normal", "ok", "benign"])];
        if (normal.Length == 0 && meanings.Count == 2)
        {
            normal = [meanings.OrderBy(static same => same.Key, StringComparer.Ordinal).MaxBy(same => same.Sum(one => rows[one]))!.Key];
        }

        return normal.Length > 0 || (meanings.Count == 1 && meanings.Contains("1"))
            ? [.. rows.Keys.Except(normal.SelectMany(meaning => meanings[meaning]))]
            : throw Unclear(rows.Count == 0
                ? "is empty"
                : $"has the {Plural.Inflect(rows.Count, "label")} {NameLookup.List([.. rows.Keys])}");

        InvalidDataException Unclear(string problem) =>
            new($"the target '{column}' of {table.Name} {problem}: mark the normal rows with 0, false or normal");
    }

    private static Dictionary<string, long> Count(Table table, string column)
    {
        Dictionary<string, long> rows = [];
        foreach (TableBatch batch in table.Read(new ColumnSpec(column, ColumnKind.Text)))
        {
            foreach (string? label in batch[0].Texts)
            {
                if (label is not null) rows[label] = rows.GetValueOrDefault(label) + 1;
            }

            if (rows.Count > MaxLabels) break;
        }

        return rows;
    }
}
