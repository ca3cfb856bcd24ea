using System.Text.Encodings.Web;
using System.Text.Json;
using System.Text.Json.Nodes;
using static Skein.Workloads.Language.Constraints.Grammar;
using static Skein.Workloads.Language.Constraints.JsonScalars;

namespace Skein.Workloads.Language.Constraints;

/// <summary>
/// Converts a JSON Schema to a <see cref="Grammar"/>. Properties may come in any order, so a fine-tuned model keeps the one that it has
/// learned. Ranges, patterns and conditions are not enforced.
/// </summary>
/// <remarks>Parts are built during generation, where an error would fail other requests, so a malformed keyword counts as absent.</remarks>
/// <param name="root">The schema.</param>
internal sealed class JsonGrammar(JsonNode? root)
{
    // .NET describes a TimeSpan by this pattern, as no format fits it.
    private const string TimeSpanPattern = @"^-?(\d+\.)?\d{2}:\d{2}:\d{2}(\.\d{1,7})?$";

    private static readonly string[] AllTypes = ["object", "array", "string", "number", "boolean", "null"];
    private static readonly JsonSerializerOptions Unescaped = new() { Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping };

    /// <summary>Returns the grammar of one whole value, and of any text that follows it.</summary>
    public Grammar Build(Grammar? next = null) => Value(root, next ?? End);

    private static Grammar Constant(JsonNode? value, Grammar next) => Literal(value?.ToJsonString(Unescaped) ?? "null", next);

    private static Grammar Separator(string mark, Grammar next) => Literal(mark, Space(next));

    private static int? ReadCount(JsonNode? node) => node is JsonValue value && value.TryGetValue(out int count) ? count : null;

    private static string[] ReadTexts(JsonNode? node) => node switch
    {
        null => [],
        JsonArray list => [.. list.Select(static item => $"{item}")],
        _ => [$"{node}"],
    };

    private Grammar Value(JsonNode? schema, Grammar next) => Defer(() => Expand(schema, next, visited: []));

    // A schema that refers to itself without any text in between adds no value.
    private Grammar Expand(JsonNode? node, Grammar next, HashSet<JsonObject> visited)
    {
        JsonObject schema = node as JsonObject ?? [];
        if (!visited.Add(schema)) return Either();
        if (schema["$ref"] is { } pointer) return Expand(Resolve($"{pointer}"), next, visited);
        if (schema["allOf"] is JsonArray and [var only]) return Expand(only, next, visited);
        if (schema.ContainsKey("const")) return Constant(schema["const"], next);
        if (schema["enum"] is JsonArray values) return Either(values.Select(value => Constant(value, next)));
        if ((schema["anyOf"] ?? schema["oneOf"]) is JsonArray choices && schema["properties"] is null)
        {
            return Either(choices.Select(choice => Expand(choice, next, visited)));
        }

        string[] types = ReadTexts(schema["type"]);
        if (types is []) types = schema["properties"] is null ? AllTypes : ["object"];
        return Either(types.Select(type => ExpandType(type, schema, next)));
    }

    private Grammar ExpandType(string type, JsonObject schema, Grammar next) => type switch
    {
        "object" => Separator("{", Members(schema, written: [], isFirst: true, next)),
        "array" => Separator("[", Items(schema, written: 0, next)),
        "string" when schema["pattern"]?.ToString() == TimeSpanPattern => Duration(next),
        "string" => Text(schema["format"]?.ToString(), ReadCount(schema["minLength"]) ?? 0, ReadCount(schema["maxLength"]), next),
        "integer" => Integer(next),
        "number" => Number(next),
        "boolean" => Either(Literal("true", next), Literal("false", next)),
        "null" => Literal("null", next),
        _ => Value(schema: null, next),
    };

    private Grammar Members(JsonObject schema, string[] written, bool isFirst, Grammar next) => Defer(() =>
    {
        JsonObject properties = schema["properties"] as JsonObject ?? [];
        // System.Text.Json reads a derived type only if its discriminator comes first.
        if (isFirst && properties.FirstOrDefault() is (var discriminator, JsonObject kind) && kind.ContainsKey("const"))
        {
            return Constant(discriminator, AfterName(kind, [discriminator]));
        }

        JsonNode? others = schema["additionalProperties"];
        string[] missing = [.. ReadTexts(schema["required"]).Except(written)];
        IEnumerable<string> names = properties.Select(static property => property.Key).Except(written).Union(missing);
        List<Grammar> members = [.. names.Select(name => Constant(name, AfterName(properties[name] ?? others, [.. written, name])))];
        bool takesOthers = others is null ? schema["properties"] is null : others.GetValueKind() != JsonValueKind.False;
        bool isDictionary = properties.Count == 0 && takesOthers;
        if (isDictionary && missing is []) members.Add(Text(format: null, min: 0, max: null, AfterName(others, written)));

        Grammar another = isFirst ? Either(members) : Separator(",", Either(members));
        return Either(members.Count > 0 ? another : null, missing is [] ? Literal("}", next) : null);

        Grammar AfterName(JsonNode? value, string[] done) => Separator(":", Value(value, Space(Members(schema, done, false, next))));
    });

    private Grammar Items(JsonObject schema, int written, Grammar next) => Defer(() =>
    {
        Grammar item = Value(schema["items"], Space(Items(schema, written + 1, next)));
        Grammar another = written == 0 ? item : Separator(",", item);
        bool isFull = written >= ReadCount(schema["maxItems"]);
        bool isShort = written < ReadCount(schema["minItems"]);
        return Either(isFull ? null : another, isShort ? null : Literal("]", next));
    });

    private JsonNode? Resolve(string pointer)
    {
        JsonNode? node = pointer.StartsWith('#') ? root : null;
        foreach (string step in pointer.Split('/').Skip(1))
        {
            string name = Uri.UnescapeDataString(step).Replace("~1", "/").Replace("~0", "~");
            node = node is JsonArray list && int.TryParse(name, out int at) ? list.ElementAtOrDefault(at) : (node as JsonObject)?[name];
        }

        return node;
    }
}
