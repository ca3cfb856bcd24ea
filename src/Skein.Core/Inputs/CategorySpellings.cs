namespace Skein.Data;

/// <summary>
/// The spellings of a model's categories. pandas writes the integers of a column with an empty cell as 3.0, which must still be the
/// category 3. The spellings are listed, so that an exported graph can look up the same ones.
/// </summary>
internal static class CategorySpellings
{
    private static readonly string[] Endings = ["", ".0", ".00", ",0", ",00"];

    /// <summary>Maps each value to its index plus 1, and the other spellings of a whole number to the first value that has them.</summary>
    /// <exception cref="ArgumentException">A value is null or occurs twice.</exception>
    public static Dictionary<string, int> IdsOf(IReadOnlyList<string> values)
    {
        Dictionary<string, int> ids = [];
        foreach (string value in values) ids.Add(value, ids.Count + 1);
        foreach ((int index, string value) in values.Index())
        {
            ids.TryAdd(Csv.CellText.Requote(value), index + 1);
            string whole = value[..^Endings.Last(ending => value.EndsWith(ending, StringComparison.Ordinal)).Length];
            ReadOnlySpan<char> digits = whole.AsSpan(whole is ['-', ..] ? 1 : 0);
            if (digits is [] or ['0', _, ..] || digits.ContainsAnyExceptInRange('0', '9')) continue;
            foreach (string ending in Endings) ids.TryAdd(whole + ending, index + 1);
        }

        return ids;
    }
}
