using System.Text.RegularExpressions;

namespace Skein.Preprocessing.Csv;

/// <summary>Parses times of day and durations as seconds: the number that a <see cref="TimeSpan"/> or Parquet's time types give.</summary>
internal static partial class TimeText
{
    private const int Longest = 48, TickDigits = 7;
    private const double MaxSeconds = 999_999.0 * 3600;
    private const string Fraction = "(?:[.,](?<fraction>[0-9]{1,9}))?";
    private const string HalfOfDay = @"\s?(?<half>[AaPp])\.?[Mm]\.?";
    private const string MinutesAndSeconds = $":(?<minutes>[0-5][0-9])(?::(?<seconds>[0-5][0-9]){Fraction})?";

    // Excel, Access, SQL Server and pandas put a time of day on the first day of their calendars.
    private const string FirstDays = "(?:1899-12-3[01]|1900-01-01|1904-01-01)";

    /// <summary>Parses a cell. Two parts are hours and minutes, unless the second has a fraction, as in the lap time 1:23.456.</summary>
    public static bool TryParse(ReadOnlySpan<char> cell, out double seconds)
    {
        cell = cell.Trim();
        seconds = ParseClock(cell);
        if (!double.IsNaN(seconds)) return true;
        if (cell.Length > Longest || !Time().IsMatch(cell)) return false;

        GroupCollection parts = Time().Match(cell.ToString()).Groups;
        long hours = ReadPart(parts, "hours");
        if (parts["half"].Success) hours = (hours % 12) + (parts["half"].ValueSpan is "p" or "P" ? 12 : 0);
        long wholeSeconds = (3600 * hours) + (60L * ReadPart(parts, "minutes")) + ReadPart(parts, "seconds");
        long clock = (wholeSeconds * TimeSpan.TicksPerSecond) + ReadTicks(parts["fraction"].Value);
        long days = ReadPart(parts, "days") * TimeSpan.TicksPerDay;
        long ticks = parts["minus"].Success ? -(days + clock) : days + clock;
        seconds = ticks / (double)TimeSpan.TicksPerSecond;
        return true;
    }

    /// <summary>Writes seconds as 14:35:07, 26:10:00 or -00:05:00.25, or as a number if they are too many for that.</summary>
    public static string Format(double seconds)
    {
        if (Math.Abs(seconds) >= MaxSeconds) return seconds.ToString(CultureInfo.InvariantCulture);
        var time = new TimeSpan((long)Math.Round(Math.Abs(seconds) * TimeSpan.TicksPerSecond));
        string rest = time.ToString(@"mm\:ss\.FFFFFFF", CultureInfo.InvariantCulture).TrimEnd('.');
        return FormattableString.Invariant($"{(seconds < 0 ? "-" : "")}{time.Ticks / TimeSpan.TicksPerHour:00}:{rest}");
    }

    /// <summary>Returns 1 for a time, -1 for a plain number, and 0 for any other cell. A column of times has a positive sum.</summary>
    public static int Vote(ReadOnlySpan<char> cell) =>
        TryParse(cell, out _) ? 1 : NumberParser.IsNumber(cell) && !CellText.IsMissingNumber(cell) ? -1 : 0;

    /// <summary>Returns whether a time is written like 12:41, which could also be minutes and seconds.</summary>
    public static bool HasTwoParts(ReadOnlySpan<char> cell) => TwoParts().IsMatch(cell);

    /// <summary>Returns whether a time is a date too, such as 1899-12-31T14:35:07.</summary>
    public static bool IsOnFirstDay(ReadOnlySpan<char> cell) => cell.Trim() is [_, _, _, _, '-', ..];

    /// <summary>Converts the digits after a decimal mark to ticks.</summary>
    public static long ReadTicks(string digits) => long.Parse(digits.PadRight(TickDigits, '0')[..TickDigits], CultureInfo.InvariantCulture);

    /// <summary>Returns the number in a group of a match, or 0 if it is absent.</summary>
    public static int ReadPart(GroupCollection parts, string name) =>
        parts[name].Success ? int.Parse(parts[name].ValueSpan, CultureInfo.InvariantCulture) : 0;

    // The groups of a match are slow for the most common spelling, 14:35:07.
    private static double ParseClock(ReadOnlySpan<char> cell)
    {
        if (cell is not [_, _, ':', <= '5', _, ':', <= '5', _]) return double.NaN;
        return (3600 * Pair(cell, 0)) + (60 * Pair(cell, 3)) + Pair(cell, 6);

        static double Pair(ReadOnlySpan<char> text, int at) =>
            char.IsAsciiDigit(text[at]) && char.IsAsciiDigit(text[at + 1]) ? (10 * (text[at] - '0')) + text[at + 1] - '0' : double.NaN;
    }

    [GeneratedRegex(
        "^(?:"
        // 14:35:07, 26:10, -0:05:00; .NET's 1.02:10:00; Oracle's +01 02:10:00
        + $"(?:(?<minus>-)|[+])?(?:(?<days>[0-9]{{1,6}})[. ](?=[0-9]{{2}}:[0-9]{{2}}:))?(?<hours>[0-9]{{1,6}}){MinutesAndSeconds}"
        // A time with a zone keeps its clock.
        + $"|(?<hours>[0-2][0-9]){MinutesAndSeconds}(?:Z|(?<=:[0-9]{{2}}:.*)[-+][01][0-9](?::?[0-9]{{2}})?)"
        // 2:35 PM, 2pm, 02.35.07 p.m.
        + $"|(?<hours>0?[1-9]|1[0-2])(?:[:.](?<minutes>[0-5][0-9])(?:[:.](?<seconds>[0-5][0-9]){Fraction})?)?{HalfOfDay}"
        // 1:23.456
        + "|(?<minus>-)?(?<minutes>[0-9]{1,3}):(?<seconds>[0-5][0-9])[.,](?<fraction>[0-9]{1,9})"
        // Python, pandas and PostgreSQL, whose minus belongs to the days alone: 1 day, 2:10:00 and -1 days +23:50:00
        + $"|(?<days>-?[0-9]{{1,6}}) days?(?:,? [+]?(?<hours>[0-9]{{1,2}}){MinutesAndSeconds})?"
        // ISO 8601: PT12M41S, P1DT2H. Without a time, P1D is as likely a code.
        + "|(?<minus>-)?P(?:(?<days>-?[0-9]{1,6})D)?T(?=[0-9])(?:(?<hours>[0-9]{1,6})H)?(?:(?<minutes>[0-9]{1,8})M)?"
        + $"(?:(?<seconds>[0-9]{{1,9}}){Fraction}S)?"
        + $"|{FirstDays}(?:[T ](?<hours>[0-2][0-9]){MinutesAndSeconds}Z?)?"
        + ")$")]
    private static partial Regex Time();

    [GeneratedRegex(@"^\s*[-+]?[0-9]+:[0-9]{2}\s*$")]
    private static partial Regex TwoParts();
}
