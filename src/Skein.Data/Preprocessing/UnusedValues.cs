using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Removes the training values of unused columns from a table model's preprocessing. The columns remain inputs of the same type and
/// width, so that the inputs of an export do not change from one run to the next, and retraining can still use them.
/// </summary>
internal static class UnusedValues
{
    private const string Flag = "is_unused";

    // The fields of all encoders that hold values. The others decide the layout of a row.
    private static readonly string[] Fields =
    [
        "center", "spread", "offset", "log_scale", "knots", "range", "centers", "spreads", "start", "end", "values", "vocabulary", "ngrams",
        "idf", "earlier_counts",
    ];

    /// <summary>Returns a copy of a preprocessing without the values of some columns.</summary>
    /// <param name="preprocessing">That of a table model.</param>
    /// <param name="used">The names of the columns that keep their values.</param>
    /// <param name="maxWords">The number of a text's words that are features, and so need a placeholder.</param>
    public static JsonObject Remove(JsonObject preprocessing, IReadOnlySet<string> used, int maxWords)
    {
        JsonObject json = preprocessing.DeepClone().AsObject();
        foreach (JsonObject column in json["columns"]!.AsArray().Cast<JsonObject>())
        {
            string name = (string)column["name"]!;
            column.Remove(Flag);
            if (used.Contains(name)) continue;

            column[Flag] = true;
            json["quantiles"]?.AsObject().Remove(name);
            // A sequence has only its alphabet, which decides the type of an export's input.
            if ((string?)column["type"] == "sequence") continue;
            foreach (string field in Fields.Where(column.ContainsKey)) column[field] = CreateBlank(field, column[field], maxWords);
        }

        return json;
    }

    /// <summary>Returns a preprocessing whose unused columns have the values of newly fitted encoders.</summary>
    public static TablePreprocessor Restore(TablePreprocessor initial, IEnumerable<ColumnEncoder> fitted) =>
        initial.Columns.Any(static column => column.IsUnused) ? TablePreprocessor.FromJson(Restore(initial.ToJson(), fitted)) : initial;

    /// <inheritdoc cref="Restore(TablePreprocessor, IEnumerable{ColumnEncoder})"/>
    public static JsonObject Restore(JsonObject initial, IEnumerable<ColumnEncoder> fitted)
    {
        JsonObject json = initial.DeepClone().AsObject();
        var byName = fitted.ToDictionary(static column => column.Name);
        foreach (JsonObject column in json["columns"]!.AsArray().Cast<JsonObject>().Where(static column => column.ContainsKey(Flag)))
        {
            if (!byName.TryGetValue((string)column["name"]!, out ColumnEncoder? encoder)) continue;
            // The model's own encoder refuses lists of another length.
            if (encoder is VectorEncoder && encoder.Width != column["centers"]!.AsArray().Count) continue;

            JsonNode found = new TablePreprocessor([encoder], new(Table.NoTarget)).ToJson()["columns"]![0]!;
            column.Remove(Flag);
            column.Remove("offset");
            foreach (string field in Fields)
            {
                if (found[field] is { } value) column[field] = value.DeepClone();
            }
        }

        return json;
    }

    private static JsonNode? CreateBlank(string field, JsonNode? value, int maxWords) => field switch
    {
        "center" or "start" => 0.0,
        // Any offset keeps an export's input in float64.
        "spread" or "end" or "offset" => 1.0,
        "log_scale" or "range" => null,
        "centers" or "spreads" => new JsonArray([.. value!.AsArray().Select(static _ => (JsonNode)1.0)]),
        // The empty string says that missing values are usual.
        "values" when value!.AsArray().Any(static category => (string?)category is "") => new JsonArray((JsonNode)""),
        // No text has such tokens.
        "vocabulary" => new JsonArray([.. value!.AsArray().Take(maxWords).Select(static (_, at) => (JsonNode)$"#{at}")]),
        _ => new JsonArray(),
    };
}
