using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;

namespace Skein.Workloads.Pretrained;

/// <summary>A JSON object from a Hugging Face folder, with typed access whose errors name the file and the field.</summary>
/// <param name="Path">The file.</param>
/// <param name="Fields">The object.</param>
/// <param name="Prefix">The object's place within the file, for messages.</param>
internal sealed record SettingsFile(string Path, JsonObject Fields, string Prefix = "")
{
    /// <summary>The largest size or count that a field may have, so that products of two fit into 64 bits.</summary>
    private const int LargestCount = 1 << 24;

    private const int LongestQuote = 80;

    /// <summary>Reads a file of at most <paramref name="limit"/> bytes; a missing one has no fields.</summary>
    /// <exception cref="InvalidDataException">The file is too large, or not a JSON object.</exception>
    public static SettingsFile Read(string path, int limit = BoundedFile.DefaultLimit) =>
        File.Exists(path) ? Parse(path, BoundedFile.ReadAllBytes(path, limit)) : new(path, []);

    /// <summary>Parses the content of a file, whose path only appears in messages.</summary>
    /// <exception cref="InvalidDataException">It is not a JSON object.</exception>
    public static SettingsFile Parse(string path, ReadOnlySpan<byte> json)
    {
        if (json.StartsWith("version https://git-lfs"u8))
        {
            throw new InvalidDataException($"{path} is a Git LFS pointer; run 'git lfs pull' in its folder");
        }

        json = EncodedText.ReadAllAsUtf8(json.ToArray(), path);
        try
        {
            JsonNode? root = JsonNode.Parse(json, documentOptions: new() { AllowDuplicateProperties = false });
            // Strings are decoded lazily; this finds an unpaired surrogate now.
            if (json.IndexOf("\\ud"u8) >= 0 || json.IndexOf("\\uD"u8) >= 0) _ = root?.ToJsonString();
            return new(path, root as JsonObject ?? throw new JsonException("it is not an object"));
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or ArgumentException)
        {
            throw new InvalidDataException($"{path} is not valid JSON: {error.Message}", error);
        }
    }

    public JsonNode? this[string name] => Fields[name];

    /// <summary>Returns a whole number of at least <paramref name="min"/>; null if the field is missing or null.</summary>
    public int? Count(string name, int min = 1) => Number(name) is not { } number ? null
        : double.IsInteger(number) && number >= min && number <= LargestCount ? (int)number
        : throw Invalid(name, $"it must be a whole number from {min} to {LargestCount}");

    public double? Number(string name) => this[name] is not { } node ? null
        : node.GetValueKind() == JsonValueKind.Number && node.AsValue().TryGetValue(out double number) && double.IsFinite(number) ? number
        : throw Invalid(name, "it must be a number");

    public double? Positive(string name) => Number(name) is <= 0 ? throw Invalid(name, "it must be greater than 0") : Number(name);

    public double? Rate(string name) =>
        Number(name) is < 0 or >= 1 ? throw Invalid(name, "it must be at least 0 and less than 1") : Number(name);

    public bool? Flag(string name) => this[name]?.GetValueKind() switch
    {
        null => null,
        JsonValueKind.True => true,
        JsonValueKind.False => false,
        _ => throw Invalid(name, "it must be true or false"),
    };

    public string? Text(string name) => this[name] is not { } node ? null
        : node.GetValueKind() == JsonValueKind.String ? node.GetValue<string>()
        : throw Invalid(name, "it must be a string");

    public string[]? Texts(string name) => this[name] is not { } node ? null
        : node is JsonArray list && list.All(static item => item?.GetValueKind() == JsonValueKind.String)
            ? [.. list.Select(static item => item!.GetValue<string>())]
            : throw Invalid(name, "it must be a list of strings");

    /// <summary>Returns a field that must be a list of so many positive numbers.</summary>
    public float[] Positives(string name, int count)
    {
        return this[name] is JsonArray list && list.Count == count ? [.. list.Select(Element)] : throw Bad();

        float Element(JsonNode? item) =>
            item is JsonValue value && value.TryGetValue(out float number) && float.IsFinite(number) && number > 0 ? number : throw Bad();

        InvalidDataException Bad() => Invalid(name, $"it must be a list of {count} numbers greater than 0");
    }

    /// <summary>Returns a field that holds one token id or a list of them; null if it is missing or null.</summary>
    public int[]? TokenIds(string name)
    {
        return this[name] is not { } node ? null : node is JsonArray list ? [.. list.Select(Id)] : [Id(node)];

        int Id(JsonNode? item) =>
            item is JsonValue value && value.TryGetValue(out int id) ? id : throw Invalid(name, "it must be a token id or a list of them");
    }

    public SettingsFile? Section(string name) => this[name] is not { } node ? null
        : node is JsonObject fields ? new(Path, fields, $"{Prefix}{name}.")
        : throw Invalid(name, "it must be an object");

    /// <summary>Refuses a field unless it is missing, null or has the one value that Skein implements.</summary>
    /// <param name="name">The field.</param>
    /// <param name="supported">That value as JSON.</param>
    public void Require(string name, string supported)
    {
        if (this[name] is not { } node || JsonNode.DeepEquals(node, JsonNode.Parse(supported))) return;
        throw Invalid(name, supported == "null" ? "Skein does not implement this setting" : $"Skein implements only {supported}");
    }

    public InvalidDataException Invalid(string name, string problem)
    {
        string value = this[name]?.ToJsonString() ?? "missing";
        return new($"{Path}: '{Prefix}{name}' is {(value.Length > LongestQuote ? value[..LongestQuote] + "…" : value)}, but {problem}");
    }
}
