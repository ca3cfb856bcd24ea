using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Data.Detection;

/// <summary>
/// The top-level fields of an Ultralytics <c>data.yaml</c>. They are scalars, lists, or maps from numbers, in block or flow style, and this
/// part of YAML is all that it reads.
/// </summary>
internal sealed partial class DatasetYaml(string file, string[] lines)
{
    public string File => file;

    public Dictionary<int, string> Names => Entries("names");

    /// <summary>Returns a folder's YAML files that name classes, the outermost first.</summary>
    public static IEnumerable<DatasetYaml> In(AnnotatedFolder folder) =>
        folder.With(".yaml", ".yml").OrderBy(static name => name.Count('/'))
            .Select(name => new DatasetYaml(name, folder.ReadLines(name))).Where(static yaml => yaml.Names.Count > 0);

    /// <summary>Returns a field's values by their key or their position; empty if the field is absent.</summary>
    public Dictionary<int, string> Entries(string field)
    {
        int start = Array.FindIndex(lines, line => line.Split(':', 2) is [var key, _] && Unquote(key.TrimEnd()) == field);
        if (start < 0) return [];
        string[] own =
        [
            .. lines.Skip(start + 1).TakeWhile(static line => line is "" or [' ' or '\t' or '-' or '#' or ']' or '}', ..])
                .Prepend(lines[start].Split(':', 2)[1]).Select(static line => Comment().Replace(line, "$1").Trim())
                .Where(static line => line != ""),
        ];
        IEnumerable<string> items = string.Join(' ', own) is ['[' or '{', .. var flow, ']' or '}']
            ? FlowItem().Matches(flow).Select(static item => item.Value.Trim()).Where(static item => item != "")
            : own.Select(static line => line is ['-', ' ', .. var item] ? item.Trim() : line);
        Dictionary<int, string> entries = [];
        foreach (string item in items)
        {
            Match keyed = Keyed().Match(item);
            int key = keyed.Success ? int.Parse(keyed.Groups[1].Value, CultureInfo.InvariantCulture) : entries.Count;
            entries[key] = Unquote(item[keyed.Length..]);
        }

        return entries;
    }

    // PyYAML writes the characters outside ASCII as escapes.
    private static string Unquote(string text) => text switch
    {
        ['\'', .. var inner, '\''] => inner.Replace("''", "'", StringComparison.Ordinal),
        ['"', .. var inner, '"'] => Escape().Replace(inner, static escape => escape.Length == 2
            ? escape.Value[1..]
            : $"{(char)Convert.ToInt32(escape.Value[2..], 16)}"),
        _ => text,
    };

    [GeneratedRegex("""('[^']*'|"[^"]*")|(^|\s)#.*""", RegexOptions.NonBacktracking)]
    private static partial Regex Comment();

    [GeneratedRegex("""\s*(['"]?[0-9]+['"]?:\s*)?('([^']|'')*'|"([^"\\]|\\.)*"|[^,]+)""", RegexOptions.NonBacktracking)]
    private static partial Regex FlowItem();

    [GeneratedRegex("""^['"]?([0-9]{1,9})['"]?:\s+""")]
    private static partial Regex Keyed();

    [GeneratedRegex("""\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|["\\])""")]
    private static partial Regex Escape();
}
