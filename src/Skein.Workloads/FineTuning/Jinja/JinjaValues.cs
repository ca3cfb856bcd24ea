namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>The result of <c>namespace()</c>, whose fields a loop can set.</summary>
internal sealed record JinjaNamespace(Dictionary<string, object?> Fields);

/// <summary>The variable <c>loop</c>.</summary>
internal sealed record JinjaLoop(List<object?> Items, int Index);

/// <summary>A macro, which returns the text that it renders.</summary>
internal delegate string JinjaMacro(JinjaArguments call);

/// <summary>Python's operators on a template's values: null, bool, number, string, list, string-keyed dictionary and undefined.</summary>
internal static class JinjaValues
{
    private const int LongestValue = 1 << 24;

    public static object Undefined { get; } = new();

    public static bool IsTrue(object? value) => value switch
    {
        null or false or 0L or 0.0 or "" or List<object?> { Count: 0 } or Dictionary<string, object?> { Count: 0 } => false,
        _ => value != Undefined,
    };

    public static string Text(object? value) => value as string ?? (value == Undefined ? "" : JinjaJson.Python.Write(value));

    /// <summary>Returns what a loop iterates over: a list's items, a mapping's keys or a string's code points.</summary>
    public static List<object?> Items(object? value) => value switch
    {
        List<object?> list => list,
        Dictionary<string, object?> mapping => [.. mapping.Keys],
        string text => [.. text.EnumerateRunes().Select(static rune => rune.ToString())],
        _ => value == Undefined ? [] : throw Unsupported("iteration", value),
    };

    public static object? Item(object? owner, object? key) => (owner, key) switch
    {
        (Dictionary<string, object?> mapping, string name) => mapping.GetValueOrDefault(name, Undefined),
        (JinjaNamespace space, string name) => space.Fields.GetValueOrDefault(name, Undefined),
        (List<object?> or string, long index) when Items(owner) is var items =>
            index >= -items.Count && index < items.Count ? items[(int)(index < 0 ? index + items.Count : index)] : Undefined,
        (JinjaLoop loop, "index0") => (long)loop.Index,
        (JinjaLoop loop, "index") => loop.Index + 1L,
        (JinjaLoop loop, "revindex0") => loop.Items.Count - loop.Index - 1L,
        (JinjaLoop loop, "revindex") => (long)loop.Items.Count - loop.Index,
        (JinjaLoop loop, "length") => (long)loop.Items.Count,
        (JinjaLoop loop, "first") => loop.Index == 0,
        (JinjaLoop loop, "last") => loop.Index == loop.Items.Count - 1,
        (JinjaLoop loop, "previtem") => loop.Index > 0 ? loop.Items[loop.Index - 1] : Undefined,
        (JinjaLoop loop, "nextitem") => loop.Index + 1 < loop.Items.Count ? loop.Items[loop.Index + 1] : Undefined,
        (null or bool or long or double or string or List<object?> or Dictionary<string, object?>, _) => Undefined,
        _ => throw Unsupported($"the item '{key}'", owner),
    };

    /// <summary>Returns <c>owner.name</c>, for which Python prefers a mapping's method to its item.</summary>
    public static object? Attribute(object? owner, string name) =>
        owner is Dictionary<string, object?> && name is "items" or "keys" or "values" or "get"
            ? throw Unsupported($"the method '{name}' without calling it", owner)
            : Item(owner, name);

    public static object Slice(object? owner, object? start, object? stop, object? step)
    {
        if (owner is not (List<object?> or string) || step is not (null or 1L or -1L) || start is not (null or long)
            || stop is not (null or long) || (step is -1L && (start ?? stop) is not null))
        {
            throw Unsupported("this slice", owner);
        }

        List<object?> items = Items(owner);
        int first = Position(start, 0);
        items = items.GetRange(first, Math.Max(0, Position(stop, items.Count) - first));
        if (step is -1L) items.Reverse();
        return owner is string ? string.Concat(items) : items;

        int Position(object? bound, int absent) =>
            bound is long index ? (int)Math.Clamp(index < 0 ? index + items.Count : index, 0, items.Count) : absent;
    }

    public static object Apply(string name, object? left, object? right) => (name, left, right) switch
    {
        ("~", _, _) => Apply("+", Text(left), Text(right)),
        ("+", string a, string b) when CheckLength((long)a.Length + b.Length) => a + b,
        ("+", List<object?> a, List<object?> b) when CheckLength((long)a.Count + b.Count) => a.Concat(b).ToList(),
        ("+", long a, long b) => a + b,
        ("-", long a, long b) => a - b,
        ("*", long a, long b) => a * b,
        ("*", string a, long b) when CheckLength(b) && CheckLength(a.Length * b) =>
            string.Concat(Enumerable.Repeat(a, (int)Math.Max(0, b))),
        ("%", long a, long b and > 0) => ((a % b) + b) % b,
        ("//", long a and >= 0, long b and > 0) => a / b,
        _ => throw Unsupported($"'{name}'", left, right),
    };

    public static bool Compare(string name, object? left, object? right) => (name, left, right) switch
    {
        ("==", _, _) => AreEqual(left, right),
        ("!=", _, _) => !AreEqual(left, right),
        ("in", string part, string text) => text.Contains(part, StringComparison.Ordinal),
        ("in", _, not string) => Items(right).Exists(item => AreEqual(left, item)),
        ("<", long a, long b) => a < b,
        ("<=", long a, long b) => a <= b,
        (">", long a, long b) => a > b,
        (">=", long a, long b) => a >= b,
        _ => throw Unsupported($"'{name}'", left, right),
    };

    /// <summary>Returns true, unless a value would exceed the limit.</summary>
    public static bool CheckLength(long length) =>
        length <= LongestValue ? true : throw new NotSupportedException($"it makes a value of more than {LongestValue:N0} elements");

    public static NotSupportedException Unsupported(string operation, params object?[] values) => new(
        $"it uses {operation} on " + string.Join(" and ", values.Select(static value => value switch
        {
            null => "none",
            string => "a string",
            long or double or bool => "a number",
            List<object?> => "a list",
            _ => value == Undefined ? "an undefined value" : "an object",
        })));

    private static bool AreEqual(object? left, object? right) => ReferenceEquals(left, right) || (left, right) switch
    {
        (bool flag, long) => AreEqual(flag ? 1L : 0L, right),
        (long, bool or double) => AreEqual(right, left),
        (double a, long b) => a == b,
        (List<object?> a, List<object?> b) => a.Count == b.Count && a.Zip(b, AreEqual).All(static same => same),
        (Dictionary<string, object?> a, Dictionary<string, object?> b) =>
            a.Count == b.Count && a.All(entry => AreEqual(entry.Value, b.GetValueOrDefault(entry.Key, Undefined))),
        _ => Equals(left, right),
    };
}
