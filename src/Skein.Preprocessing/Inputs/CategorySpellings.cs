using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Inputs;

/// <summary>
/// The spellings of a model's categories. pandas writes the integers of a column with an empty cell as 3.0, which must still be the
/// category 3, a database pads strings that a CSV reader trims, and another export may write NORTH for North. The spellings are listed, so
/// that an exported graph can look up the same ones.
/// </summary>
internal static class CategorySpellings
{
    private const int DoubleDigits = 15, LongestFolded = 256;

    private static readonly string[] Endings = ["", ".0", ".00", ",0", ",00"];

    /// <summary>Maps each value to its index plus 1, and each other spelling to the first value that has it.</summary>
    /// <exception cref="ArgumentException">A value is null or occurs twice.</exception>
    public static Dictionary<string, int> IdsOf(IReadOnlyList<string> values)
    {
        Dictionary<string, int> ids = [];
        foreach (string value in values) ids.Add(value, ids.Count + 1);
        foreach ((int index, string value) in values.Index())
        {
            ids.TryAdd(CellText.Requote(value), index + 1);
            // A blank value must not take the id of a missing one, which trees treat differently.
            string bare = CellText.Unpad(value);
            if (bare.Length == 0) continue;
            ids.TryAdd(bare, index + 1);
            if (WithoutExponent(bare) is { } digits) ids.TryAdd(digits, index + 1);
            string whole = bare[..^Endings.Last(ending => bare.EndsWith(ending, StringComparison.Ordinal)).Length];
            if (!IsInteger(whole)) continue;
            foreach (string ending in Endings) ids.TryAdd(whole + ending, index + 1);
        }

        AddLetterCases(ids, values);
        return ids;
    }

    /// <summary>Returns the id of a text with any padding and letter case, or 0 if it has none. Null is missing.</summary>
    public static int Find(Dictionary<string, int> ids, string? text)
    {
        text ??= "";
        if (ids.TryGetValue(text, out int id) || ids.TryGetValue(CellText.Unpad(text), out id)) return id;
        id = FindInUpperCase(ids, CellText.Unpad(text.AsSpan()));
        return id > 0 ? id : FindRounded(ids, text);
    }

    /// <summary>Removes the leading zeros and the decimal zeros of a whole number. Any other name is returned as it is.</summary>
    public static ReadOnlySpan<char> TrimZeros(ReadOnlySpan<char> name)
    {
        if (name is not (['0', ..] or [.., '0'])) return name;
        ReadOnlySpan<char> digits = name.TrimEnd('0') is [.. var whole, '.' or ','] ? whole : name;
        return digits.IsEmpty || digits.ContainsAnyExceptInRange('0', '9') ? name : digits[^Math.Max(1, digits.TrimStart('0').Length)..];
    }

    /// <summary>Does the same, and allocates only if there are such zeros.</summary>
    public static string TrimZeros(string name)
    {
        ReadOnlySpan<char> trimmed = TrimZeros(name.AsSpan());
        return trimmed.Length < name.Length ? trimmed.ToString() : name;
    }

    /// <summary>Returns whether a text is an integer without a plus sign or leading zeros.</summary>
    public static bool IsInteger(ReadOnlySpan<char> text)
    {
        ReadOnlySpan<char> digits = text is ['-', ..] ? text[1..] : text;
        return digits is not ([] or ['0', _, ..]) && !digits.ContainsAnyExceptInRange('0', '9');
    }

    // A word such as NA stays missing beside the category Na.
    private static void AddLetterCases(Dictionary<string, int> ids, IReadOnlyList<string> values)
    {
        foreach ((int index, string value) in values.Index())
        {
            string bare = CellText.Unpad(value);
            string lower = bare.ToLowerInvariant();
            string title = CultureInfo.InvariantCulture.TextInfo.ToTitleCase(lower);
            foreach (string spelling in (string[])[bare.ToUpperInvariant(), lower, title])
            {
                if (!CellText.IsMissing(spelling)) ids.TryAdd(spelling, index + 1);
            }
        }
    }

    private static int FindInUpperCase(Dictionary<string, int> ids, ReadOnlySpan<char> text)
    {
        if (text.Length > LongestFolded || CellText.IsMissing(text)) return 0;
        Span<char> upper = stackalloc char[text.Length];
        text.ToUpperInvariant(upper);
        return ids.GetAlternateLookup<ReadOnlySpan<char>>().TryGetValue(upper, out int id) ? id : 0;
    }

    // A model of floating-point keys knows a long key only as its nearest double.
    private static int FindRounded(Dictionary<string, int> ids, string text)
    {
        const NumberStyles Plain = NumberStyles.AllowLeadingSign | NumberStyles.AllowDecimalPoint;
        if (text.Length <= DoubleDigits || !double.TryParse(text, Plain, CultureInfo.InvariantCulture, out double number)) return 0;
        string rounded = number.ToString(CultureInfo.InvariantCulture);
        // Without an exponent, the result could be another exact key.
        return rounded.Contains('E') ? ids.GetValueOrDefault(rounded) : 0;
    }

    // A floating-point column spells 0.00001 as 1E-05.
    private static string? WithoutExponent(string value)
    {
        CultureInfo invariant = CultureInfo.InvariantCulture;
        bool isDouble = value.Contains('E') && double.TryParse(value, invariant, out double number) && number.ToString(invariant) == value;
        if (!isDouble) return null;
        return decimal.TryParse(value, NumberStyles.Float, invariant, out decimal exact) && exact != 0 ? exact.ToString(invariant) : null;
    }
}
