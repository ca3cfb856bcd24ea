namespace Skein.Preprocessing.Csv;

/// <summary>Converts text cells to values, for training, prediction and devices alike.</summary>
internal static class CellValues
{
    /// <summary>Parses a list as JSON, Python or NumPy print it, or returns null.</summary>
    public static double[]? ParseVector(ReadOnlySpan<char> cell)
    {
        if (cell.Trim() is not ['[', .. var inner, ']']) return null;
        var values = new List<double>();
        foreach (Range range in inner.SplitAny(", \r\n"))
        {
            if (inner[range].IsEmpty) continue;
            if (double.TryParse(inner[range], NumberStyles.Float, CultureInfo.InvariantCulture, out double value)) values.Add(value);
            else if (inner[range] is "null" or "None") values.Add(double.NaN);
            else return null;
        }

        return [.. values];
    }

    /// <summary>Parses a cell of a number column, in which a boolean counts as 1 or 0.</summary>
    public static bool TryNumber(ReadOnlySpan<char> text, NumberParser parser, out double value) =>
        parser.TryParse(text, out value) || TryBoolean(text, out value);

    /// <summary>Parses a cell of a boolean column as 1 or 0.</summary>
    public static bool TryBoolean(ReadOnlySpan<char> text, out double value)
    {
        value = CellText.ParseBoolean(text) is { } known ? known ? 1 : 0 : text switch
        {
            "1" or "1.0" or "t" or "T" or "y" or "Y" => 1,
            "0" or "0.0" or "f" or "F" or "n" or "N" => 0,
            _ => double.NaN,
        };
        return !double.IsNaN(value);
    }
}
