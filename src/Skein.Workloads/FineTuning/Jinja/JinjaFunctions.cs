using System.Globalization;
using System.Text.RegularExpressions;
using static Skein.Workloads.FineTuning.Jinja.JinjaValues;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>The evaluated arguments of a call.</summary>
internal sealed record JinjaArguments(object?[] Positional, Dictionary<string, object?> Named);

/// <summary>The filters, tests, methods and global functions that a <see cref="JinjaTemplate"/> supports.</summary>
internal static partial class JinjaFunctions
{
    /// <summary>The function that transformers provides for today's date.</summary>
    public const string Today = "strftime_now";

    private const int LongestRange = 100_000;

    // Python also counts the four ASCII separators as whitespace.
    private static readonly char[] Whitespace =
        [.. Enumerable.Range(0, char.MaxValue).Select(static code => (char)code).Where(char.IsWhiteSpace), .. "\u001c\u001d\u001e\u001f"];

    public static object? Filter(string name, object? value, JinjaArguments call) => (name, Positional(name, call)) switch
    {
        ("trim", []) => Text(value).Trim(Whitespace),
        ("length" or "count", []) => (long)Items(value).Count,
        ("list", []) => Items(value),
        ("string" or "safe", []) => Text(value),
        ("first" or "last", []) => Item(Items(value), name == "first" ? 0L : -1L),
        ("default", [var other]) => value == Undefined ? other : value,
        ("default", [var other, true]) => IsTrue(value) ? value : other,
        ("join", [string separator]) => Items(value).Index()
            .Aggregate((object)"", (text, item) => Apply("~", text, (item.Index > 0 ? separator : "") + Text(item.Item))),
        ("selectattr" or "rejectattr", [string field, string test, .. var rest]) =>
            Items(value).FindAll(item => Test(test, Item(item, field), rest) == (name == "selectattr")),
        ("upper" or "lower" or "title" or "capitalize" or "replace", _) => Method(name, Text(value), call),
        ("items", []) => Method(name, value, call),
        _ => throw Unsupported($"the filter '{name}'", value),
    };

    public static bool Test(string name, object? value, object?[] arguments) => (name, arguments) switch
    {
        ("defined", []) => value != Undefined,
        ("undefined", []) => value == Undefined,
        ("none", []) => value is null,
        ("true", []) => value is true,
        ("false", []) => value is false,
        ("string", []) => value is string,
        ("mapping", []) => value is Dictionary<string, object?>,
        ("iterable" or "sequence", []) => value is string or List<object?> or Dictionary<string, object?> || value == Undefined,
        ("even" or "odd", []) => Apply("%", value, 2L) is 0L == (name == "even"),
        ("equalto" or "eq" or "==", [var other]) => Compare("==", value, other),
        _ => throw Unsupported($"the test '{name}'", value),
    };

    public static object? Method(string name, object? owner, JinjaArguments call) => (owner, name, Positional(name, call)) switch
    {
        (string text, "strip", [] or [string]) => text.Trim(Trimmed(call)),
        (string text, "lstrip", [] or [string]) => text.TrimStart(Trimmed(call)),
        (string text, "rstrip", [] or [string]) => text.TrimEnd(Trimmed(call)),
        (string text, "startswith", [string start]) => text.StartsWith(start, StringComparison.Ordinal),
        (string text, "endswith", [string end]) => text.EndsWith(end, StringComparison.Ordinal),
        (string text, "split", [string { Length: > 0 } separator]) => text.Split(separator).ToList<object?>(),
        (string text, "replace", [string { Length: > 0 } old, string other])
            when CheckLength(text.Length + ((long)text.AsSpan().Count(old) * other.Length)) =>
            text.Replace(old, other, StringComparison.Ordinal),
        // Beyond ASCII and single words, Python's case mapping differs from .NET's. Templates apply it to roles.
        (string text, "upper", []) when IsWord(text) => text.ToUpperInvariant(),
        (string text, "lower", []) when IsWord(text) => text.ToLowerInvariant(),
        (string text, "title" or "capitalize", []) when IsWord(text) => text[..1].ToUpperInvariant() + text[1..].ToLowerInvariant(),
        (Dictionary<string, object?> mapping, "get", [string key]) => mapping.GetValueOrDefault(key),
        (Dictionary<string, object?> mapping, "get", [string key, var other]) => mapping.GetValueOrDefault(key, other),
        (Dictionary<string, object?> mapping, "items", []) =>
            mapping.Select(static entry => (object?)new List<object?> { entry.Key, entry.Value }).ToList(),
        _ => throw Unsupported($"the method '{name}'", owner),
    };

    public static object? Call(string name, JinjaArguments call) => (name, call.Positional) switch
    {
        ("namespace", []) => new JinjaNamespace(call.Named),
        _ when call.Named.Count > 0 => throw NamedArguments(name),
        ("raise_exception", [var message]) => throw new FormatException(Text(message)),
        ("range", [long stop]) => Range(0, stop, 1),
        ("range", [long start, long stop]) => Range(start, stop, 1),
        ("range", [long start, long stop, long step and not 0]) => Range(start, stop, step),
        (Today, [string format]) => DateField().Replace(format, static field => TimeProvider.System.GetLocalNow().ToString(
            field.Value[1] switch
            {
                'd' => "dd",
                'm' => "MM",
                'b' => "MMM",
                'B' => "MMMM",
                'Y' => "yyyy",
                _ => throw new NotSupportedException($"it uses the date format {field.Value}"),
            },
            CultureInfo.InvariantCulture)),
        _ => throw new NotSupportedException($"it calls the function '{name}'"),
    };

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
