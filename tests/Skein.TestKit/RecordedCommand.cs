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

    // Training magnifies other rounding, such as that of another collective or of a fused operator.
    private const double TrainingTolerance = 1e-3;

    private static readonly string[] TrainingCommands = ["train", "tune", "replay", "federated server", "federated simulate"];

    private bool Trains => Host is "program" or "device" or "published" || TrainingCommands.Any(start => Command.StartsWith($"{start} "));

    /// <summary>Returns the arguments that repeat the command, without the flags that have been removed since.</summary>
    public string[] Arguments()
    {
        string[] parts = Command.Split(" -- ", 2);
        List<string> arguments = [.. parts[0].Split(' '), "--json"];
        foreach (string flag in ReleaseChanges.RemovedFlags.Where(arguments.Contains)) arguments.RemoveRange(arguments.IndexOf(flag), 2);
        return parts is [_, var program] ? [.. arguments, "--", .. program.Split(' ')] : [.. arguments];
    }

    /// <summary>Lists each recorded field that this JSON lacks, has with another type, or must reproduce and does not.</summary>
    /// <remarks>An epsilon must never be lower than it was, even if it is not among the fields to reproduce.</remarks>
    public IReadOnlyList<string> Differences(string json)
    {
        if (Output.ValueKind == JsonValueKind.Null) return [];
        using JsonDocument document = JsonDocument.Parse(json);
        Dictionary<string, JsonElement> now = Flatten(document.RootElement, "").ToDictionary();
        ILookup<string, JsonValueKind> kinds = now.ToLookup(static field => AnyIndex(field.Key), static field => KindOf(field.Value));
        var differences = new List<string>();
        foreach ((string path, JsonElement then) in Flatten(Output, ""))
        {
            if (IsEpsilon(path, then) && HasFallen(then, now.GetValueOrDefault(path)))
            {
                differences.Add($"{path} was {then} and has fallen to {now.GetValueOrDefault(path)}");
            }
            else if (Same == "*" || (path.Split('.', '[') is [_, var field, ..] && field != "" && Same.Split(' ').Contains(field)))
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

    /// <summary>Throws with the whole text of any <see cref="Differences"/>, which an assertion of a collection would cut short.</summary>
    /// <exception cref="InvalidDataException">The JSON differs.</exception>
    public void AssertMatches(string json)
    {
        IReadOnlyList<string> differences = Differences(json);
        if (differences.Count > 0) throw new InvalidDataException(string.Join('\n', differences));
    }

    private static bool IsEpsilon(string path, JsonElement value) =>
        value.ValueKind == JsonValueKind.Number && path.Split('.')[^1].StartsWith("epsilon", StringComparison.OrdinalIgnoreCase);

    // The accountant computes in double precision, and no training affects it.
    private static bool HasFallen(JsonElement then, JsonElement now) =>
        now.ValueKind != JsonValueKind.Number || now.GetDouble() < then.GetDouble() * (1 - 1e-9);

    private bool IsSame(JsonElement then, JsonElement now) => then.ValueKind == JsonValueKind.Null
        || (then.ValueKind == now.ValueKind && then.ValueKind switch
        {
            JsonValueKind.Number => IsClose(then, now),
            JsonValueKind.Array => then.GetArrayLength() == now.GetArrayLength(),
            // Paths differ from run to run, and sentences may be reworded.
            JsonValueKind.String => then.GetString() is { } text && (IsPathOrSentence(text) || text == now.GetString()),
            _ => true,
        });

    private bool IsClose(JsonElement then, JsonElement now)
    {
        if (then.TryGetInt64(out long count) && now.TryGetInt64(out long other)) return count == other;
        double tolerance = Trains ? TrainingTolerance : Tolerance;
        return Math.Abs(then.GetDouble() - now.GetDouble()) <= tolerance * Math.Abs(then.GetDouble());
    }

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
