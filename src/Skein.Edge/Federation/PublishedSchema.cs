using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Skein.Data.Csv;
using Skein.Edge.Inputs;

namespace Skein.Edge.Federation;

/// <summary>The part of a coordinator's table schema that a device can check its files against, before the model exists.</summary>
internal sealed partial record PublishedSchema(PublishedSchema.Column Target, IReadOnlyList<PublishedSchema.Column> Columns)
{
    private const int BatchSize = 1024;

    /// <summary>Returns the schema in a coordinator's description; null if it has none, or one of images.</summary>
    public static PublishedSchema? Find(string? description)
    {
        try
        {
            return description is not null && JsonNode.Parse(description) is JsonObject task && task["schema"] is JsonValue text
                && JsonSerializer.Deserialize(text.ToString(), SchemaJson.Default.PublishedSchema) is
                { Target.Name: not null, Columns: not null } schema
                ? schema
                : null;
        }
        catch (JsonException)
        {
            // A program's own coordinator may publish any text.
            return null;
        }
    }

    /// <summary>Reads every cell that training will read.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a cell has the wrong type; the message names both.</exception>
    public void Check(string file, CancellationToken cancellationToken)
    {
        var classes = new LabelLookup(Target.Labels ?? []);
        OnnxValueInfo[] inputs = [.. Columns.Where(static column => column.Type != "identifier").Select(static column => column.ToInput())];
        foreach (Rows rows in Rows.ReadCsv(file, BatchSize))
        {
            cancellationToken.ThrowIfCancellationRequested();
            foreach (OnnxValueInfo input in inputs) RawInputs.Column(input, rows);
            if (Target.Labels is null) RawInputs.Targets(rows, Target.Name);
            else RawInputs.Classes(rows, Target.Name, Target.Labels, classes.IndexOf);
        }
    }

    internal sealed record Column(string Name, string? Type, int Length, IReadOnlyList<string>? Labels)
    {
        /// <summary>Returns the input that the model will have for this column.</summary>
        public OnnxValueInfo ToInput() => Type switch
        {
            "number" or "boolean" => new(Name, typeof(float), [-1]),
            "vector" => new(Name, typeof(float), [-1, Length]),
            "datetime" => new(Name, typeof(double), [-1]),
            _ => new(Name, typeof(string), [-1]),
        };
    }

    [JsonSourceGenerationOptions(JsonSerializerDefaults.Web)]
    [JsonSerializable(typeof(PublishedSchema))]
    private sealed partial class SchemaJson : JsonSerializerContext;
}
