using System.Text.Json;

namespace Skein.Data.Storage.Lake;

/// <summary>Reads the fields of a Delta Lake action, from a commit or from a checkpoint.</summary>
internal static class DeltaJson
{
    public static JsonElement? Find(this JsonElement action, string name) =>
        action.TryGetProperty(name, out JsonElement value) && value.ValueKind != JsonValueKind.Null ? value : null;

    /// <exception cref="InvalidDataException">The field is absent or null.</exception>
    public static JsonElement Require(this JsonElement action, string name) =>
        action.Find(name) ?? throw new InvalidDataException($"the field '{name}' is missing");

    public static string RequireText(this JsonElement action, string name) => action.Require(name).GetString()!;

    // A checkpoint's maps arrive as lists of pairs.
    public static Dictionary<string, string?> ReadMap(this JsonElement action, string name) => (action.Find(name) switch
    {
        { ValueKind: JsonValueKind.Array } pairs =>
            pairs.EnumerateArray().Select(static pair => (pair.RequireText("key"), pair.GetProperty("value").GetString())),
        { } map => map.EnumerateObject().Select(static pair => (pair.Name, pair.Value.GetString())),
        null => [],
    }).ToDictionary(StringComparer.OrdinalIgnoreCase);
}
