namespace Skein.Preprocessing.Csv;

/// <summary>
/// Decides whether a cell is a value, missing or invalid, for training, prediction, records and devices alike. Each <c>Read</c> method
/// returns what is wrong with the cell, or null. A missing or invalid value is NaN. Only vectors allocate.
/// </summary>
internal static class CellConverter
{
    public const string NotBoolean = "is neither true nor false";

    // A parser with a known mark has no state.
    private static readonly NumberParser Point = new('.'), Comma = new(',');

    /// <summary>Reads a number in the notation of a file's column; without a parser, the decimal mark is a point.</summary>
    public static string? ReadNumber(ReadOnlySpan<char> text, NumberParser? parser, out double value) =>
        !text.IsEmpty && CellValues.TryNumber(text, parser ?? Point, out value) ? null : UnlessMissing(text, "is not a number", out value);

    /// <summary>Reads a program's value as a number. Only a string can have the decimal comma of the training data.</summary>
    public static string? ReadNumber(ReadOnlySpan<char> text, bool isString, ColumnReading? trained, out double value)
    {
        if (ColumnReading.IsGap(trained?.GapWords, text)) text = [];
        if (trained?.Unit is { } unit && ColumnUnit.Applies(text))
        {
            value = unit.Read(text);
            return double.IsNaN(value) && !unit.SkipsOthers ? unit.Explain(text) : null;
        }

        if (isString && trained?.DecimalMark == ',' && Comma.TryParse(text, out value)) return null;
        return trained?.HasTimes == true ? ReadSeconds(text, Point, out value) : ReadNumber(text, Point, out value);
    }

    /// <summary>Reads a cell of a column of times: a time of day, a duration, or a number of seconds.</summary>
    public static string? ReadSeconds(ReadOnlySpan<char> text, NumberParser? parser, out double value) =>
        TimeText.TryParse(text, out value) || ReadNumber(text, parser, out value) is null ? null : "is neither a time nor a number";

    /// <summary>Reads a Boolean as 1 or 0.</summary>
    public static string? ReadBoolean(ReadOnlySpan<char> text, out double value) =>
        !text.IsEmpty && CellValues.TryBoolean(text, out value) ? null : UnlessMissing(text, NotBoolean, out value);

    /// <summary>Reads a date as seconds since 1970. Only a date with two readings asks for the column's order of day and month.</summary>
    public static string? ReadDate<TColumn>(ReadOnlySpan<char> text, TColumn column, Func<TColumn, bool?> isDayFirst, out double seconds)
    {
        (double dayFirst, double monthFirst) = DateText.Parse(text);
        bool? order = dayFirst.Equals(monthFirst) ? true : isDayFirst(column);
        seconds = order switch { true => dayFirst, false => monthFirst, null => double.NaN };
        return !double.IsNaN(seconds) ? null
            : order is null ? "is not an unambiguous date: write it as 2024-01-31"
            : UnlessMissing(text, "is not a date in the column's order of day and month: write it as 2024-01-31", out seconds);
    }

    /// <summary>Returns whether a date can only start with the day, or only with the month; null if it does not decide that.</summary>
    public static bool? IsDayFirst(ReadOnlySpan<char> text) =>
        DateText.Parse(text) is var (day, month) && double.IsNaN(day) != double.IsNaN(month) ? double.IsNaN(month) : null;

    /// <summary>Reads a list of any length, which is null if it is missing.</summary>
    public static string? ReadVector(ReadOnlySpan<char> text, out double[]? vector) =>
        (vector = CellValues.ParseVector(text)) is null ? UnlessMissing(text, "is not a list of numbers", out _) : null;

    /// <summary>Reads a list into a model's input. An empty list is missing too.</summary>
    public static string? ReadVector(ReadOnlySpan<char> text, Span<float> elements, out double[]? vector)
    {
        if (ReadVector(text, out vector) is null && vector is null or []) elements.Fill(float.NaN);
        else if (vector?.Length != elements.Length) return $"is not a list of {elements.Length} numbers";
        for (int at = 0; at < vector?.Length; at++) elements[at] = (float)vector[at];
        return null;
    }

    private static string? UnlessMissing(ReadOnlySpan<char> text, string problem, out double value)
    {
        value = double.NaN;
        return text.IsEmpty || CellText.IsMissingNumber(text) ? null : problem;
    }
}
