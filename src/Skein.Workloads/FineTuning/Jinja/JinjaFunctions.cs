using System.Globalization;
using System.Text;
using System.Text.RegularExpressions;
using static Skein.Workloads.FineTuning.Jinja.JinjaValues;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>The evaluated arguments of a call.</summary>
internal sealed record JinjaArguments(object?[] Positional, Dictionary<string, object?> Named)
{
    /// <summary>Returns the arguments by the names of a function's parameters.</summary>
    public Dictionary<string, object?> Bind(string function, params string[] parameters) =>
        Positional.Length <= parameters.Length && Named.Keys.All(parameters.Skip(Positional.Length).Contains)
            ? Named.Concat(parameters.Zip(Positional, KeyValuePair.Create)).ToDictionary()
            : throw new NotSupportedException($"it calls '{function}' with unknown arguments");
}

/// <summary>The filters, tests, methods and global functions that a <see cref="JinjaTemplate"/> supports.</summary>
internal static partial class JinjaFunctions
{
    /// <summary>The function that transformers provides for today's date.</summary>
    public const string Today = "strftime_now";

    private const int LongestRange = 100_000;

    // Python also counts the four ASCII separators as whitespace.
    private static readonly char[] Whitespace =
        [.. Enumerable.Range(0, char.MaxValue).Select(static code => (char)code).Where(char.IsWhiteSpace), .. "\u001c\u001d\u001e\u001f"];

    public static object? Filter(string name, object? value, JinjaArguments call) => name switch
    {
        "tojson" => ToJson(value, call.Bind(name, "ensure_ascii", "indent", "separators", "sort_keys")),
        "default" or "d" when call.Bind(name, "default_value", "boolean") is var given =>
            value == Undefined || (IsTrue(given.GetValueOrDefault("boolean")) && !IsTrue(value))
                ? given.GetValueOrDefault("default_value", "")
                : value,
        "map" when call.Positional is [] && call.Bind(name, "attribute").GetValueOrDefault("attribute") is string path =>
            Items(value).ConvertAll(item => Field(item, path)),
        "indent" => Indent(Text(value), call.Bind(name, "width", "first")),
        _ => PositionalFilter(name, value, call),
    };

    public static bool Test(string name, object? value, object?[] arguments) => (name, arguments) switch
    {
        ("defined", []) => value != Undefined,
        ("undefined", []) => value == Undefined,
        ("none", []) => value is null,
        ("true", []) => value is true,
        ("false", []) => value is false,
        ("string", []) => value is string,
        ("boolean", []) => value is bool,
        ("integer", []) => value is long,
        ("float", []) => value is double,
        ("number", []) => value is long or double or bool,
        ("mapping", []) => value is Dictionary<string, object?>,
        ("iterable" or "sequence", []) => value is string or List<object?> or Dictionary<string, object?> || value == Undefined,
        ("even" or "odd", []) => Apply("%", value, 2L) is 0L == (name == "even"),
        ("divisibleby", [var divisor]) => Apply("%", value, divisor) is 0L,
        ("equalto" or "eq" or "==", [var other]) => Compare("==", value, other),
        ("ne" or "!=", [var other]) => Compare("!=", value, other),
        ("sameas", [null or bool]) => Equals(value, arguments[0]),
        ("in", [var items]) => Compare(name, value, items),
        _ => throw Unsupported($"the test '{name}'", value),
    };

    public static object? Method(string name, object? owner, JinjaArguments call) => (owner, name, Positional(name, call)) switch
    {
        (string text, "strip", [] or [string]) => text.Trim(Trimmed(call)),
        (string text, "lstrip", [] or [string]) => text.TrimStart(Trimmed(call)),
        (string text, "rstrip", [] or [string]) => text.TrimEnd(Trimmed(call)),
        (string text, "startswith", [string start]) => text.StartsWith(start, StringComparison.Ordinal),
        (string text, "endswith", [string end]) => text.EndsWith(end, StringComparison.Ordinal),
        (string, "startswith" or "endswith", [List<object?> choices]) => choices.Exists(one => Method(name, owner, new([one], [])) is true),
        (string text, "split", []) => text.Split(Whitespace, StringSplitOptions.RemoveEmptyEntries).ToList<object?>(),
        (string text, "split", [string { Length: > 0 } separator]) => text.Split(separator).ToList<object?>(),
        (string text, "split", [string { Length: > 0 } separator, long max and >= 0 and < int.MaxValue]) =>
            text.Split(separator, (int)max + 1).ToList<object?>(),
        (string separator, "join", [var items]) => Join(items, separator),
        (string text, "replace", [string { Length: > 0 } old, string other])
            when CheckLength(text.Length + ((long)text.AsSpan().Count(old) * other.Length)) =>
            text.Replace(old, other, StringComparison.Ordinal),
        // Beyond ASCII and single words, Python's case mapping differs from .NET's. Templates apply it to roles.
        (string text, "upper", []) when Ascii.IsValid(text) => text.ToUpperInvariant(),
        (string text, "lower", []) when Ascii.IsValid(text) => text.ToLowerInvariant(),
        (string text, "title" or "capitalize", []) when IsWord(text) => text[..1].ToUpperInvariant() + text[1..].ToLowerInvariant(),
        (Dictionary<string, object?> mapping, "get", [string key]) => mapping.GetValueOrDefault(key),
        (Dictionary<string, object?> mapping, "get", [string key, var other]) => mapping.GetValueOrDefault(key, other),
        (Dictionary<string, object?> mapping, "keys", []) => Items(mapping),
        (Dictionary<string, object?> mapping, "values", []) => mapping.Values.ToList(),
        (Dictionary<string, object?> mapping, "items", []) =>
            mapping.Select(static entry => (object?)new List<object?> { entry.Key, entry.Value }).ToList(),
        _ => throw Unsupported($"the method '{name}'", owner),
    };

    public static object? Call(string name, JinjaArguments call) => (name, call.Positional) switch
    {
        ("namespace", []) => new JinjaNamespace(call.Named),
        ("dict", []) => call.Named,
        _ when call.Named.Count > 0 => throw NamedArguments(name),
        ("raise_exception", [var message]) => throw new FormatException(Text(message)),
        ("range", [long stop]) => Range(0, stop, 1),
        ("range", [long start, long stop]) => Range(start, stop, 1),
        ("range", [long start, long stop, long step and not 0]) => Range(start, stop, step),
        _ => throw new NotSupportedException($"it calls the function '{name}'"),
    };

    /// <summary>Implements <see cref="Today"/> for a given date.</summary>
    public static string FormatDate(DateOnly date, JinjaArguments call)
    {
        if (Positional(Today, call) is not [string format]) throw new NotSupportedException($"it calls '{Today}' without a format");
        return DateField().Replace(format, field => date.ToString(Translate(field.Value), CultureInfo.InvariantCulture));

        static string Translate(string field) => field switch
        {
            "%d" => "dd",
            "%m" => "MM",
            "%b" => "MMM",
            "%B" => "MMMM",
            "%Y" => "yyyy",
            _ => throw new NotSupportedException($"it uses the date format {field}"),
        };
    }

    private static object? PositionalFilter(string name, object? value, JinjaArguments call) => (name, Positional(name, call)) switch
    {
        ("trim", [] or [string]) => Text(value).Trim(Trimmed(call)),
        ("length" or "count", []) => (long)Items(value).Count,
        ("list", []) => Items(value),
        ("string" or "safe", []) => Text(value),
        ("int", []) when value is long => value,
        ("first" or "last", []) => Item(Items(value), name == "first" ? 0L : -1L),
        ("reverse", []) => Slice(value, null, null, -1L),
        ("join", [] or [string]) => Join(value, call.Positional is [string separator] ? separator : ""),
        ("map", [string filter, .. var rest]) => Items(value).ConvertAll(item => Filter(filter, item, new(rest, []))),
        ("select" or "reject", var test) => Items(value).FindAll(item => Passes(item, test) == (name == "select")),
        ("selectattr" or "rejectattr", [string path, .. var test]) =>
            Items(value).FindAll(item => Passes(Field(item, path), test) == (name == "selectattr")),
        ("upper" or "lower" or "title" or "capitalize" or "replace", _) => Method(name, Text(value), call),
        ("items", []) => value == Undefined ? Items(value) : Method(name, value, call),
        ("dictsort", []) => Items(Method("items", value, call))
            .OrderBy(static entry => Text(Item(entry, 0L)).ToLowerInvariant(), StringComparer.Ordinal).ToList(),
        _ => throw Unsupported($"the filter '{name}'", value),
    };

    private static bool Passes(object? value, object?[] test) =>
        test is [var name, .. var rest] ? Test(Text(name), value, rest) : IsTrue(value);

    private static object? Field(object? owner, string path) => path.Split('.').Aggregate(owner, Item);

    private static string Join(object? items, string separator)
    {
        List<string> texts = Items(items).ConvertAll(Text);
        CheckLength(texts.Sum(text => (long)text.Length + separator.Length));
        return string.Join(separator, texts);
    }

    private static string Spaces(object? width) => width as string ?? Text(Apply("*", " ", width));

    private static string Indent(string text, Dictionary<string, object?> given)
    {
        (string indent, bool first) = (Spaces(given.GetValueOrDefault("width", 4L)), IsTrue(given.GetValueOrDefault("first")));
        List<object?> lines = [.. text.Split('\n').Select((line, at) => (at == 0 ? first : line != "") ? Apply("+", indent, line) : line)];
        return Join(lines, "\n");
    }

    // transformers replaces Jinja's filter with json.dumps.
    private static string ToJson(object? value, Dictionary<string, object?> given) => new JinjaJson
    {
        IsAscii = IsTrue(given.GetValueOrDefault("ensure_ascii")),
        Indent = given.GetValueOrDefault("indent") is { } width ? Spaces(width) : null,
        Separators = given.GetValueOrDefault("separators") is List<object?> and [string item, string key] ? (item, key) : null,
        SortsKeys = IsTrue(given.GetValueOrDefault("sort_keys")),
    }.Write(value);

    private static object?[] Positional(string name, JinjaArguments call) =>
        call.Named.Count == 0 ? call.Positional : throw NamedArguments(name);

    private static NotSupportedException NamedArguments(string name) => new($"it calls '{name}' with named arguments");

    private static char[] Trimmed(JinjaArguments call) => call.Positional is [string characters]
        ? characters.Length > 0 && !characters.Any(char.IsSurrogate) ? [.. characters] : throw Unsupported("this strip", characters)
        : Whitespace;

    private static bool IsWord(string text) => text.Length > 0 && text.All(char.IsAsciiLetter);

    private static List<object?> Range(long start, long stop, long step)
    {
        List<object?> values = [];
        for (long value = start; step > 0 ? value < stop : value > stop; value += step)
        {
            values.Add(values.Count < LongestRange ? value : throw new NotSupportedException($"a range exceeds {LongestRange:N0} values"));
        }

        return values;
    }

    [GeneratedRegex("%.")]
    private static partial Regex DateField();
}
