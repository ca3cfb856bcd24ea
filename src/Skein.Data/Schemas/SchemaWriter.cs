using System.Text.Encodings.Web;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Images;
using Skein.Preprocessing.Schemas;

namespace Skein.Data.Schemas;

/// <summary>Writes a schema as JSON with one line for each column, so that it is easy to review and edit.</summary>
internal static class SchemaWriter
{
    private static readonly JsonSerializerOptions Readable = new() { Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping };

    public static string Write(DataSchema schema)
    {
        bool isClassification = schema.Target.Type == ColumnType.Category;
        IEnumerable<(string, JsonNode?)> target = isClassification
            ? [("name", schema.Target.Name), ("labels", ListOf(schema.Target.Values)), ("positive", schema.PositiveLabel)]
            : FieldsOf(schema.Target).Where(static field => field.Name is not ("type" or SchemaFields.MayBeEmpty));
        List<string> lines =
        [
            $"\"format\": \"{SchemaFields.Format.Name}\"", $"\"version\": {SchemaFields.Format.Version}",
            $"\"task\": \"{NameTask(schema)}\"",
        ];
        if (schema.HasTarget) lines.Add($"\"target\": {Line(target)}");
        if (schema.Image is { } image)
        {
            (string, JsonNode?) range = (Images.PixelRange.Field, image.Range?.ToString());
            (string, JsonNode?) turns = (SliceGrid.TurnField, image.TurnsScans ? true : null);
            string fields = Line([("height", image.Height), ("width", image.Width), ("channels", image.Channels), range, turns]);
            lines.Add($"\"image\": {fields}");
        }
        else
        {
            lines.Add($"\"min_count\": {schema.MinimumCount}");
            lines.Add($"\"columns\": [\n    {string.Join(",\n    ", schema.Columns.Select(static column => Line(FieldsOf(column))))}\n  ]");
        }

        if (schema.Masks is { } masks) lines.Add($"\"masks\": {Line([.. masks.ListModelFields(), ("patch", masks.Patch)])}");
        if (schema.HasAnnotations) lines.Add($"\"min_count\": {schema.MinimumCount}");
        return $"{{\n  {string.Join(",\n  ", lines)}\n}}\n";
    }

    public static string NameTask(DataSchema schema) => schema switch
    {
        { HasBoxes: true } => BoxSchema.Task,
        { Masks: not null } => MaskSchema.Task,
        { Target.Type: ColumnType.Category } => "classification",
        { HasTarget: true } => "regression",
        _ => SchemaReader.Anomaly,
    };

    private static (string Name, JsonNode? Value)[] FieldsOf(SchemaColumn column)
    {
        return
        [
            ("name", column.Name), ("type", column.Type.ToName()), ("length", column.Length > 0 ? column.Length : null),
            ("min", Bound(column.Minimum)), ("max", Bound(column.Maximum)), ("has_time", column.HasTime ? true : null),
            ("day_first", column.DayFirst), (SchemaFields.MayBeEmpty, column.MayBeEmpty),
            ("values", column.Type is ColumnType.Category or ColumnType.Text or ColumnType.Sequence ? ListOf(column.Values) : null),
        ];

        JsonNode? Bound(double? value) =>
            value is not { } bound ? null : column.Type == ColumnType.DateTime ? (JsonNode)DateText.Format(bound) : bound;
    }

    private static JsonArray ListOf(IEnumerable<string> values) => [.. values.Select(static value => (JsonNode)value)];

    private static string Line(IEnumerable<(string Name, JsonNode? Value)> fields)
    {
        IEnumerable<string> written = from one in fields where one.Value is not null select $"\"{one.Name}\": {Text(one.Value!)}";
        return $"{{ {string.Join(", ", written)} }}";
    }

    private static string Text(JsonNode value) =>
        value is JsonArray list ? $"[{string.Join(", ", list.Select(static item => Text(item!)))}]" : value.ToJsonString(Readable);
}
