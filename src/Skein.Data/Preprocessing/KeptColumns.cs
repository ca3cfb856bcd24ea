using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Preprocessing;

/// <summary>Applies the columns of an initial model to a new table, for retraining.</summary>
internal static class KeptColumns
{
    /// <summary>Returns the roles that read exactly the model's columns, with their types, and notes which are left out.</summary>
    /// <exception cref="InvalidDataException">The table lacks one of the columns.</exception>
    /// <exception cref="ArgumentException">The user ignores one of them, or gives a column another type.</exception>
    public static ColumnRoles Select(TableDraft draft, IEnumerable<(string Name, ColumnType Type)> columns)
    {
        Table table = draft.Table;
        ColumnRoles roles = draft.Roles;
        var types = columns.ToDictionary(column => Find(column.Name), static column => column.Type);
        // A group column that the model reads stays an input.
        string[] splits = [.. roles.ListSplitColumns(table).Select(table.GetColumn)];
        string[] ignored = [.. roles.Ignored.Except(table.ColumnsIn(roles.Group)).Select(table.GetColumn)];
        if (ignored.FirstOrDefault(types.ContainsKey) is { } needed)
        {
            throw new ArgumentException($"--ignore {needed} contradicts --init-from, whose model reads that column: remove one of them");
        }

        string target = table.GetColumn(roles.Target);
        foreach ((string column, ColumnType type) in roles.Types)
        {
            string name = table.GetColumn(column);
            if (name == target || types.GetValueOrDefault(name, ColumnType.Identifier) == type) continue;
            string use = types.TryGetValue(name, out ColumnType kept) ? $"reads it as {kept.ToName()}" : "does not read it";
            throw new ArgumentException($"--column {column}:{type.ToName()} contradicts --init-from, whose model {use}: remove the option");
        }

        string[] others = [.. table.ColumnNames.Except([target, .. types.Keys, .. ignored])];
        string[] unused = [.. others.Except(splits)];
        if (unused.Length > 0)
        {
            draft.Notices.Add(NoticeCode.UnusedColumn, $"left out {NameLookup.List(unused)}: the initial model has no such input");
        }

        bool hasClasses = draft.Plan.InitialTarget!.IsClassification;
        return roles with { Types = types, Ignored = [.. ignored, .. others], IsClassification = hasClasses };

        string Find(string name) => table.FindColumn(name) ?? throw new InvalidDataException(
            $"{table.Name} lacks the column {CellText.Quote(name)}, which the initial model reads: add it, or train without --init-from");
    }

    /// <summary>Returns the profiles of the model's columns, in its order and spelling.</summary>
    public static ColumnProfile[] ProfilesOf(TablePreprocessor initial, Table table, TableProfile profile)
    {
        var byName = profile.Columns.ToDictionary(static column => column.Name);
        return [.. initial.Inputs.Select(own => byName[table.GetColumn(own.Name)] with { Name = own.Name, DayFirst = own.DayFirst })];
    }

    /// <summary>Returns the initial preprocessing with the new target, and with the categories and tokens that it lacks appended.</summary>
    /// <param name="initial">The initial model's preprocessing.</param>
    /// <param name="fitted">The encoders that the new training rows alone would give.</param>
    /// <param name="target">The extended target.</param>
    /// <param name="reading">How the new table was read.</param>
    /// <param name="keepsTrends">Whether a date's trend ends where it did, instead of stretching to the latest date.</param>
    /// <param name="notices">Receives what was added, and what cannot be learned.</param>
    public static TablePreprocessor Extend(
        TablePreprocessor initial, FittedColumns fitted, Target target, TableReading reading, bool keepsTrends, List<Notice> notices)
    {
        initial = UnusedValues.Restore(initial, fitted.Encoders.OfType<ColumnEncoder>());
        JsonObject json = initial.ToJson();
        json["target"] = new TablePreprocessor(initial.Columns, target).ToJson()["target"]!.DeepClone();
        json["reading"] = reading.ToJson();
        if (fitted.Quantiles is not null) json["quantiles"] ??= new JsonObject();
        var byName = fitted.Encoders.OfType<ColumnEncoder>().ToDictionary(static column => column.Name);
        foreach ((int index, ColumnEncoder column) in initial.Columns.Index())
        {
            switch (column, byName.GetValueOrDefault(column.Name))
            {
                case (CategoryEncoder old, CategoryEncoder found):
                    Append("values", [.. found.Values.Where(value => old.IdOf(value) == 0)]);
                    break;
                case (NumberEncoder { Range: [var low, var high] } old, NumberEncoder { Range: [var min, var max] } found):
                    json["columns"]![index]!["range"] = new JsonArray(Math.Min(low, min), Math.Max(high, max));
                    if (old.IsLinear && found.SkipsInfinite) json["columns"]![index]!["skips_infinite"] = true;
                    break;
                case (SequenceEncoder old, SequenceEncoder found) when !old.Vocabulary.Any(static token => token.Any(char.IsLower)):
                    // A lower-case token would take the place of the upper-case one that the weights have learned.
                    Append("vocabulary", [.. found.Vocabulary.Select(static token => token.ToUpperInvariant()).Except(old.Vocabulary)]);
                    break;
                case (TokenEncoder old, TokenEncoder found):
                    Append("vocabulary", [.. found.Vocabulary.Except(old.Vocabulary)]);
                    if (old is NgramEncoder ngrams) AppendNgrams(json["columns"]![index]!, ngrams, (NgramEncoder)found, notices);
                    break;
                case (DateTimeEncoder { HasTrend: true } old, DateTimeEncoder found) when found.End > old.End && !keepsTrends:
                    json["columns"]![index]!["end"] = found.End;
                    break;
            }

            void Append(string list, string[] added)
            {
                foreach (string value in added) json["columns"]![index]![list]!.AsArray().Add((JsonNode)value);
                if (added.Length > 0)
                {
                    notices.Add(NoticeCode.ChangedVocabulary,
                        $"added {Plural.Count(added.Length, "value")} to '{column.Name}', such as {CellText.Quote(added[0])}");
                }
            }
        }

        return TablePreprocessor.FromJson(json);
    }

    private static void AppendNgrams(JsonNode column, NgramEncoder old, NgramEncoder found, List<Notice> notices)
    {
        if (found.NgramLength > 1.5 * old.NgramLength)
        {
            notices.Add(NoticeCode.OutOfRange,
                $"the initial model reads {old.NgramLength} n-grams of '{old.Name}', but these texts have up to {found.NgramLength}; "
                + "to read them all, train without --init-from");
        }

        foreach ((string ngram, float idf) in found.Ngrams.Zip(found.Idf).ExceptBy(old.Ngrams, static pair => pair.First))
        {
            column["ngrams"]!.AsArray().Add((JsonNode)ngram);
            column["idf"]!.AsArray().Add((JsonNode)idf);
        }

        if (column["ngrams"]!.AsArray().Count > old.Ngrams.Count) column["earlier_counts"]!.AsArray().Add((JsonNode)old.Ngrams.Count);
    }
}
