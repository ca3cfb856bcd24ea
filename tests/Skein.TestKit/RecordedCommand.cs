using System.Text.Json;

namespace Skein.TestKit;

/// <summary>A command that a release ran, or a route that it served, with the JSON that it answered.</summary>
/// <param name="Host">Which test repeats it: <c>test</c>, <c>processes</c>, <c>route</c>, <c>coordinator</c>, and so on.</param>
/// <param name="Same">The top-level fields whose values must be reproduced, separated by spaces; <c>*</c> for all.</param>
/// <param name="Command">The arguments, separated by spaces, or the route.</param>
/// <param name="Exit">The exit code.</param>
/// <param name="Output">The JSON; null for a command that printed none.</param>
public sealed record RecordedCommand(string Host, string Same, string Command, int Exit, JsonElement Output)
{
    // Another processor rounds differently.
    private const double Tolerance = 1e-4;

    /// <summary>Returns the arguments that repeat the command.</summary>
    public string[] Arguments() => Command.Split(" -- ", 2) is [var own, var program]
        ? [.. own.Split(' '), "--json", "--", .. program.Split(' ')]
        : [.. Command.Split(' '), "--json"];

    /// <summary>Lists each recorded field that this JSON lacks, has with another type, or must reproduce and does not.</summary>
    public IReadOnlyList<string> Differences(string json)
    {
        if (Output.ValueKind == JsonValueKind.Null) return [];
        using JsonDocument document = JsonDocument.Parse(json);
        Dictionary<string, JsonElement> now = Flatten(document.RootElement, "").ToDictionary();
        ILookup<string, JsonValueKind> kinds = now.ToLookup(static field => AnyIndex(field.Key), static field => KindOf(field.Value));
        var differences = new List<string>();
        foreach ((string path, JsonElement then) in Flatten(Output, ""))
        {
            if (Same == "*" || (path.Split('.', '[') is [_, var field, ..] && field != "" && Same.Split(' ').Contains(field)))
            {
                if (!now.TryGetValue(path, out JsonElement value)) differences.Add($"{path} is missing");
                else if (!IsSame(then, value)) differences.Add($"{path} was {then} and is {value}");
            }
            else if (kinds[AnyIndex(path)].ToArray() is [_, ..] found)
            {
                bool isKept = then.ValueKind == JsonValueKind.Null || found.Contains(KindOf(then)) || found.Contains(JsonValueKind.Null);
                if (!isKept) differences.Add($"{AnyIndex(path)} was of type {KindOf(then)} and is of type {found[0]}");
            }
            // An empty list has no elements that could lack a field; a missing parent is reported itself.
            else if (!path.EndsWith(']') && kinds[AnyIndex(path[..path.LastIndexOf('.')])].Contains(JsonValueKind.Object))
            {
                differences.Add($"{AnyIndex(path)} is missing");
            }
        }

        return [.. differences.Distinct().Select(difference => $"{Command}: {difference}")];
    }

    private static bool IsSame(JsonElement then, JsonElement now) => then.ValueKind == JsonValueKind.Null
        || (then.ValueKind == now.ValueKind && then.ValueKind switch
        {
            JsonValueKind.Number => Math.Abs(then.GetDouble() - now.GetDouble()) <= Tolerance * Math.Abs(then.GetDouble()),
            JsonValueKind.Array => then.GetArrayLength() == now.GetArrayLength(),
            // Paths differ from run to run, and sentences may be reworded.
            JsonValueKind.String => then.GetString() is { } text && (IsPathOrSentence(text) || text == now.GetString()),
            _ => true,
        });

    private static bool IsPathOrSentence(string text) => text.Contains('/') || (text.Contains(' ') && text.Any(char.IsLetter));

    private static JsonValueKind KindOf(JsonElement value) => value.ValueKind == JsonValueKind.False ? JsonValueKind.True : value.ValueKind;

    private static string AnyIndex(string path) =>
        string.Join('[', path.Split('[').Select(static (part, at) => at == 0 ? part : part.TrimStart([.. "0123456789"])));

    private static IEnumerable<(string Path, JsonElement Value)> Flatten(JsonElement value, string path) => (value.ValueKind switch
    {
        JsonValueKind.Object => value.EnumerateObject().SelectMany(field => Flatten(field.Value, $"{path}.{field.Name}")),
        JsonValueKind.Array => value.EnumerateArray().SelectMany((item, at) => Flatten(item, $"{path}[{at}]")),
        _ => [],
    }).Prepend((path, value));
}
