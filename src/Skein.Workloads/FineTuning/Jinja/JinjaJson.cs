using System.Globalization;
using System.Runtime.CompilerServices;
using System.Text;
using System.Text.Json;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>Converts a template's values from JSON, and to the text of Python's <c>json.dumps</c> or <c>repr</c>.</summary>
internal sealed record JinjaJson
{
    public static JinjaJson Default { get; } = new();

    public static JinjaJson Python { get; } = new() { IsPython = true };

    public string? Indent { get; init; }

    public (string Item, string Key)? Separators { get; init; }

    public bool SortsKeys { get; init; }

    public bool IsAscii { get; init; }

    private bool IsPython { get; init; }

    /// <summary>Parses a list or a mapping in JSON, or in Python's syntax as pandas writes it to CSV. Null if it is neither.</summary>
    public static object? Parse(string text)
    {
        if (text.AsSpan().TrimStart() is not ['[' or '{', ..]) return null;
        try
        {
            return Deserialize(text) ?? Deserialize(new JinjaTemplate($"{{{{ ({text}) | tojson }}}}").Render([]));
        }
        catch (Exception error) when (error is NotSupportedException or ArgumentException or FormatException)
        {
            return null;
        }
    }

    public string Write(object? value)
    {
        var text = new StringBuilder();
        Write(text, value, 0);
        return text.ToString();
    }

    private static object? Deserialize(string json)
    {
        try
        {
            using JsonDocument document = JsonDocument.Parse(json);
            return ValueOf(document.RootElement);
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or ArgumentException)
        {
            return null;
        }
    }

    public static object? ValueOf(JsonElement json) => json.ValueKind switch
    {
        JsonValueKind.Object => json.EnumerateObject().ToDictionary(static field => field.Name, static field => ValueOf(field.Value)),
        JsonValueKind.Array => json.EnumerateArray().Select(ValueOf).ToList(),
        JsonValueKind.String => json.GetString(),
        JsonValueKind.Number => json.TryGetInt64(out long whole) ? whole : (object)json.GetDouble(),
        JsonValueKind.Null => null,
        _ => json.GetBoolean(),
    };

    // Python switches to an exponent at 1e16, and .NET at 1e15.
    private static string Format(double number) => double.IsInteger(number) && Math.Abs(number) < 1e16
        ? number.ToString("F1", CultureInfo.InvariantCulture)
        : number.ToString(CultureInfo.InvariantCulture).Replace('E', 'e');

    private void Write(StringBuilder text, object? value, int depth)
    {
        JinjaValues.CheckLength(text.Length);
        if (!RuntimeHelpers.TryEnsureSufficientExecutionStack()) throw new NotSupportedException("a value is nested too deeply");
        switch (value)
        {
            case string words:
                Quote(text, words);
                break;
            case List<object?> list:
                Enclose(text, "[]", list.Select(static item => KeyValuePair.Create("", item)), depth);
                break;
            case Dictionary<string, object?> mapping:
                Enclose(text, "{}", SortsKeys ? mapping.OrderBy(static entry => entry.Key, StringComparer.Ordinal) : mapping, depth);
                break;
            default:
                text.Append(value switch
                {
                    null => IsPython ? "None" : "null",
                    true => IsPython ? "True" : "true",
                    false => IsPython ? "False" : "false",
                    long number => number.ToString(CultureInfo.InvariantCulture),
                    double number => Format(number),
                    _ => throw JinjaValues.Unsupported("printing", value),
                });
                break;
        }
    }

    private void Enclose(StringBuilder text, string brackets, IEnumerable<KeyValuePair<string, object?>> entries, int depth)
    {
        (string comma, string colon) = Separators ?? (Indent is null ? ", " : ",", ": ");
        int start = text.Append(brackets[0]).Length;
        foreach ((string key, object? item) in entries)
        {
            if (text.Length > start) text.Append(comma);
            NewLine(depth + 1);
            if (brackets[0] == '{') Quote(text, key).Append(colon);
            Write(text, item, depth + 1);
        }

        if (text.Length > start) NewLine(depth);
        text.Append(brackets[1]);

        void NewLine(int level)
        {
            if (Indent is null || !JinjaValues.CheckLength((long)Indent.Length * level)) return;
            text.Append('\n');
            for (int step = 0; step < level; step++) text.Append(Indent);
        }
    }

    private StringBuilder Quote(StringBuilder text, string words)
    {
        char quote = IsPython && (!words.Contains('\'') || words.Contains('"')) ? '\'' : '"';
        text.Append(quote);
        foreach (char letter in words)
        {
            bool isEscaped = IsPython
                ? letter != ' ' && (char.IsControl(letter) || char.IsSeparator(letter)
                    || char.GetUnicodeCategory(letter) is UnicodeCategory.Format or UnicodeCategory.PrivateUse)
                : letter < ' ' || (IsAscii && letter > '~');
            int named = (IsPython ? "\n\r\t" : "\n\r\t\b\f").IndexOf(letter);
            if (letter == quote || letter == '\\') text.Append('\\').Append(letter);
            else if (named >= 0) text.Append('\\').Append("nrtbf"[named]);
            else if (!isEscaped) text.Append(letter);
            else if (IsPython && letter <= byte.MaxValue) text.Append(CultureInfo.InvariantCulture, $"\\x{(int)letter:x2}");
            else text.Append(CultureInfo.InvariantCulture, $"\\u{(int)letter:x4}");
        }

        return text.Append(quote);
    }
}
