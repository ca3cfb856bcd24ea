using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Notices;

namespace Skein.Preprocessing.Schemas;

/// <summary>The unread fields of an object in a schema file. Names ignore letter case, and null counts as absent.</summary>
internal sealed class SchemaFields
{
    /// <summary>The values of an absent <c>min_count</c>, and of a text's absent <c>length</c>.</summary>
    public const int DefaultMinimumCount = 5, DefaultTokens = 64;

    /// <summary>The size limit of a schema file, in bytes.</summary>
    public const int SizeLimit = 8 << 20;

    /// <summary>A column's field in a schema, and in a federated model's preprocessing.</summary>
    public const string MayBeEmpty = "may_be_empty";

    private readonly Dictionary<string, JsonElement> unread = new(StringComparer.OrdinalIgnoreCase);
    private readonly SortedSet<string> known = new(StringComparer.Ordinal);
    private readonly string source;

    /// <param name="source">The file's name, for error messages.</param>
    /// <param name="json">The object.</param>
    /// <param name="owner">Its name in error messages.</param>
    public SchemaFields(string source, JsonElement json, string owner)
    {
        this.source = source;
        Owner = owner;
        if (json.ValueKind != JsonValueKind.Object) throw Invalid(source, $"{owner} must be an object in braces");
        foreach (JsonProperty field in json.EnumerateObject())
        {
            if (!unread.TryAdd(field.Name, field.Value)) throw Invalid(source, $"{owner} has '{field.Name}' twice");
        }
    }

    public static StoredFormat Format { get; } = new("skein-schema", 1);

    public string Owner { get; set; }

    /// <summary>Returns the warning of a party that has empty cells in a column that the schema calls never empty.</summary>
    public static string DescribeEmptyCells(string column, int cells) =>
        $"'{column}' has {Plural.Count(cells, "empty cell")} here, but the schema says that it is never empty, so the model cannot learn "
        + $"from that: check the export, or have its '{MayBeEmpty}' set to true in the schema of a new training";

    /// <summary>Reads a schema file.</summary>
    /// <exception cref="InvalidDataException">The file is too large, or not Unicode text.</exception>
    public static string ReadText(string path) => BoundedFile.ReadText(path, SizeLimit);

    /// <summary>Parses a schema file, checks its format and version, and passes its other fields to a reader.</summary>
    /// <exception cref="InvalidDataException">The text is invalid, or from a newer version of Skein.</exception>
    public static T Read<T>(string json, string source, Func<SchemaFields, T> read)
    {
        try
        {
            var options = new JsonDocumentOptions { CommentHandling = JsonCommentHandling.Skip, AllowTrailingCommas = true, MaxDepth = 8 };
            using JsonDocument document = JsonDocument.Parse(json, options);
            var root = new SchemaFields(source, document.RootElement, "the schema");
            if (root.Text("format") != Format.Name)
            {
                throw Invalid(
                    source, $"its 'format' is not \"{Format.Name}\": write a schema with skein data inspect DATA --write-schema FILE");
            }

            Format.Check(source, root.Integer("version", 1, int.MaxValue) ?? 1);
            return read(root);
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException)
        {
            string line = error is JsonException { LineNumber: { } number } ? $", line {number + 1}" : "";
            throw new InvalidDataException($"{source}{line} is not valid JSON: {error.Message.Split(" LineNumber:")[0]}", error);
        }
    }

    public static InvalidDataException Invalid(string source, string problem) => new($"{source} is not a valid schema: {problem}");

    public JsonElement? Take(string name)
    {
        known.Add(name);
        return unread.Remove(name, out JsonElement value) && value.ValueKind != JsonValueKind.Null ? value : null;
    }

    public string? Text(string name) => Take(name) is { } value ? TextOf(value, name) : null;

    public bool? Flag(string name)
    {
        if (Text(name) is not { } text) return null;
        if (!bool.TryParse(text, out bool flag)) throw Wrong(name, "true or false");
        return flag;
    }

    public int? Integer(string name, int min, int max)
    {
        if (Text(name) is not { } text) return null;
        bool isNumber = decimal.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out decimal value);
        bool isAllowed = isNumber && decimal.IsInteger(value) && value >= min && value <= max;
        if (!isAllowed) throw Wrong(name, $"a whole number from {min} to {max}");
        return (int)value;
    }

    public JsonElement[]? List(string name)
    {
        if (Take(name) is not { } value) return null;
        if (value.ValueKind != JsonValueKind.Array) throw Wrong(name, "a list in brackets");
        return [.. value.EnumerateArray()];
    }

    public string[]? Texts(string name)
    {
        if (List(name) is not { } values) return null;
        string[] texts = Array.ConvertAll(values, value => TextOf(value, name));
        string? repeated = texts.CountBy(static text => text).FirstOrDefault(static one => one.Value > 1).Key;
        if (repeated is not null) throw Invalid(source, $"'{name}' of {Owner} has '{repeated}' twice");
        return texts;
    }

    /// <summary>Refuses any unread field that is not among the <paramref name="ignored"/>.</summary>
    public void End(params string[] ignored)
    {
        foreach (string field in ignored) Take(field);
        if (unread.Keys.FirstOrDefault() is not { } name) return;
        throw Invalid(source, $"{Owner} has the unknown field '{name}'; its fields are {string.Join(", ", known)}");
    }

    // A label may be written as 1 or true, without quotes.
    private string TextOf(JsonElement value, string name) => value.ValueKind switch
    {
        JsonValueKind.String when value.GetString() is { } text && !string.IsNullOrWhiteSpace(text) => text,
        JsonValueKind.Number or JsonValueKind.True or JsonValueKind.False => value.GetRawText(),
        _ => throw Wrong(name, "made of numbers or text that is not empty"),
    };

    private InvalidDataException Wrong(string name, string expected) => Invalid(source, $"'{name}' of {Owner} must be {expected}");
}
