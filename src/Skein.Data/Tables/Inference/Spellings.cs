using System.Text.RegularExpressions;

namespace Skein.Data.Tables.Inference;

/// <summary>Keeps a column's first distinct words, to point out values that are kept as written but probably should not be.</summary>
internal sealed partial class Spellings(int capacity)
{
    /// <summary>Longer values are not kept.</summary>
    public const int MaxLength = 60;

    private const int MinQuantities = 10;
    private readonly List<string> values = [];
    private readonly HashSet<string>.AlternateLookup<ReadOnlySpan<char>> known =
        new HashSet<string>().GetAlternateLookup<ReadOnlySpan<char>>();

    public IReadOnlyList<string> Values => values;

    /// <summary>The only value, or null if there are none or several.</summary>
    public string? Sole => values is [var only] ? only : null;

    /// <summary>Returns whether there are values, and all match a pattern.</summary>
    public bool AllMatch(Regex pattern) => values.Count > 0 && values.TrueForAll(pattern.IsMatch);

    public void Add(ReadOnlySpan<char> text)
    {
        if (values.Count < capacity && text.Length <= MaxLength && known.Add(text)) values.Add(text.ToString());
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(values.Count);
        values.ForEach(writer.Write);
    }

    public void Merge(BinaryReader reader)
    {
        for (int count = reader.ReadInt32(); count > 0; count--) Add(reader.ReadString());
    }

    /// <summary>Returns the rest of a notice that starts with the column's name, or null.</summary>
    public string? FindProblem(ColumnType type)
    {
        if (values.Count >= MinQuantities && values.Select(UnitOf).Distinct().ToArray() is [not ""])
        {
            return $"is read as {type.ToName()}, since its numbers have a unit, as in {CellText.Quote(values[0])}; remove the unit";
        }

        if (type != ColumnType.Category) return null;
        bool hasLooseAccents = values.Exists(static value => value.AsSpan().ContainsAnyInRange('\u0300', '\u036F'));
        return values.GroupBy(value => Simplify(value, hasLooseAccents)).FirstOrDefault(static same => same.Count() > 1) is { } twins
            ? $"has both {CellText.Quote(twins.First())} and {CellText.Quote(twins.Last())}, which are different categories; "
                + "if they mean the same, write them alike"
            : null;
    }

    private static string UnitOf(string value) => Quantity().Match(value).Groups[1].Value;

    // Unicode normalization is not available without ICU, so an accented letter in either form becomes one placeholder.
    private static string Simplify(string value, bool hidesAccents) =>
        string.Concat((hidesAccents ? AccentedLetter().Replace(value, "?") : value).Where(static c => !char.IsWhiteSpace(c))
            .Select(CellText.Narrow)).TrimEnd('.').ToUpperInvariant();

    [GeneratedRegex(@"^[-+]?\d[\d.,]*\s?([^\d\s.,]{1,8}(?:(?<=m)[23]| \p{Ll}{1,4})?)$")]
    private static partial Regex Quantity();

    [GeneratedRegex(@".[\u0300-\u036F]+|[\u00C0-\u024F\u1E00-\u1EFF]")]
    private static partial Regex AccentedLetter();
}
