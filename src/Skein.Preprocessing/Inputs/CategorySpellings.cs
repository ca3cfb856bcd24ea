using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Inputs;

/// <summary>
/// The spellings of a model's categories. pandas writes the integers of a column with an empty cell as 3.0, which must still be the
/// category 3, and a database pads strings that a CSV reader trims. The spellings are listed, so that an exported graph can look up the
/// same ones.
/// </summary>
internal static class CategorySpellings
{
    private const int DoubleDigits = 15;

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

        return ids;
    }

    /// <summary>Returns the id of a text with any padding, or 0 if it has none. Null is missing.</summary>
    public static int Find(Dictionary<string, int> ids, string? text)
    {
        text ??= "";
        if (ids.TryGetValue(text, out int id) || ids.TryGetValue(CellText.Unpad(text), out id)) return id;
        return FindRounded(ids, text);
    }

    /// <summary>Returns whether a text is an integer without a plus sign or leading zeros.</summary>
    public static bool IsInteger(ReadOnlySpan<char> text)
    {
        ReadOnlySpan<char> digits = text is ['-', ..] ? text[1..] : text;
        return digits is not ([] or ['0', _, ..]) && !digits.ContainsAnyExceptInRange('0', '9');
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
