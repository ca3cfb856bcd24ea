using System.Text.RegularExpressions;

namespace Skein.Preprocessing.Csv;

/// <summary>Parses and formats dates as seconds since 1970.</summary>
internal static partial class DateText
{
    /// <summary>The start of the year 1 and the end of the year 9999.</summary>
    public const double Min = -62135596800, Max = 253402300800;

    private const DateTimeStyles Utc = DateTimeStyles.AssumeUniversal | DateTimeStyles.AllowWhiteSpaces;
    private static readonly CultureInfo DayFirstCulture = CreateDayFirstCulture();

    /// <summary>Returns the seconds since 1970, to the microsecond.</summary>
    public static double Seconds(DateTimeOffset time) => (time - DateTimeOffset.UnixEpoch).Ticks / 10 / 1e6;

    /// <summary>Converts seconds to whole microseconds.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static long Microseconds(double seconds) =>
        ((long)Math.Floor(seconds) * 1_000_000) + (long)Math.Round((seconds - Math.Floor(seconds)) * 1e6);

    /// <summary>Formats seconds since 1970 in ISO 8601.</summary>
    public static string Format(double seconds) => seconds is >= Min and < Max
        ? DateTime.UnixEpoch.AddTicks(Microseconds(seconds) * 10)
            .ToString(seconds % 86400 == 0 ? "yyyy-MM-dd" : "yyyy-MM-dd'T'HH:mm:ss.FFFFFF", CultureInfo.InvariantCulture)
        : throw new InvalidDataException(
            $"a timestamp ({seconds} s since 1970) is outside the years 1 to 9999, so it cannot be written as text");

    /// <summary>Returns the readings of a cell with the day and with the month first; NaN where it is not a date.</summary>
    public static (double DayFirst, double MonthFirst) Parse(ReadOnlySpan<char> cell)
    {
        (double DayFirst, double MonthFirst) standard = ParseStandard(cell);
        return standard is (double.NaN, double.NaN) && DateSpellings.Parse(cell) is { } spelled
            ? (spelled.DayFirst, spelled.MonthFirst)
            : standard;
    }

    /// <summary>Like <see cref="Parse(ReadOnlySpan{char})"/>, without the <see cref="DateSpellings"/>.</summary>
    internal static (double DayFirst, double MonthFirst) ParseStandard(ReadOnlySpan<char> cell)
    {
        if ((cell = cell.Trim()).Length is < 6 or > 48) return (double.NaN, double.NaN);
        if (cell.EndsWith(" UTC")) cell = cell[..^4];
        if (ParseIso(cell) is { } exact) return (exact, exact);
        // Only a time makes a date as long as a UUID.
        if (cell.Length > 24 && !cell.Contains(':')) return (double.NaN, double.NaN);
        if (Numeric().IsMatch(cell))
        {
            return (Parse(cell, DayFirstCulture), cell[..3].Contains('.') ? Parse(cell, DayFirstCulture) : Parse(cell, null));
        }

        double seconds = Unambiguous().IsMatch(cell) ? Parse(cell, null) : double.NaN;
        return (seconds, seconds);
    }

    /// <summary>Parses 20150102, with or without hours, minutes and seconds. Only a declared type tells that from a number.</summary>
    internal static bool TryParseCompact(ReadOnlySpan<char> cell, out double seconds)
    {
        seconds = double.NaN;
        // Ten digits may also be the seconds since 1970.
        if (cell.Length is not (8 or 12 or 14) || cell[..2] is not ("18" or "19" or "20" or "21")) return false;
        ReadOnlySpan<char> pattern = "yyyyMMddHHmmss".AsSpan(0, cell.Length);
        if (!DateTimeOffset.TryParseExact(cell, pattern, CultureInfo.InvariantCulture, Utc, out DateTimeOffset time)) return false;
        seconds = Seconds(time);
        return true;
    }

    /// <summary>Returns the offset from UTC, in minutes, at the end of a valid date; null if it has none.</summary>
    internal static int? OffsetOf(ReadOnlySpan<char> cell)
    {
        if (cell is [>= '0' and <= '9', _, _, _, '-', _, _, '-', _, _, _, _, _, ':', _, _, ':', >= '0', >= '0' and <= '9']) return null;
        if ((cell = cell.Trim()) is [.., 'Z' or 'z'] or [.., 'U', 'T', 'C'] or [.., 'G', 'M', 'T']) return 0;
        if (!IsStandard(cell) && DateSpellings.Parse(cell) is { } spelled) return spelled.Offset;
        int time = cell.IndexOf(':'), sign = cell.LastIndexOfAny('+', '-');
        if (time < 0 || sign < time) return null;
        int digits = 0;
        foreach (char next in cell[sign..]) digits = char.IsAsciiDigit(next) ? (digits * 10) + (next - '0') : digits;
        return (cell[sign] == '-' ? -1 : 1) * (cell.Length - sign <= 3 ? digits * 60 : (digits / 100 * 60) + (digits % 100));
    }

    private static bool IsStandard(ReadOnlySpan<char> cell) =>
        cell is [_, _, _, _, '-', _, _, '-', _, _] or [_, _, _, _, '-', _, _, '-', _, _, _, _, _, ':', ..]
        || Numeric().IsMatch(cell) || Unambiguous().IsMatch(cell);

    private static double Parse(ReadOnlySpan<char> cell, CultureInfo? culture) =>
        DateTimeOffset.TryParse(cell, culture ?? CultureInfo.InvariantCulture, Utc, out DateTimeOffset time) ? Seconds(time) : double.NaN;

    // The general parser takes ten times as long for the most common spellings: 2024-01-31 and 2024-01-31 12:30:00.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static double? ParseIso(ReadOnlySpan<char> cell)
    {
        if (cell is not [_, _, _, _, '-', _, _, '-', _, _, .. var time]) return null;
        if (time is [_, .., 'Z']) time = time[..^1];
        if (time is not ([] or ['T' or ' ', _, _, ':', _, _, ':', _, _])) return null;
        (int year, int month, int day) = ((100 * Pair(cell, 0)) + Pair(cell, 2), Pair(cell, 5), Pair(cell, 8));
        (int hour, int minute, int second) = time.IsEmpty ? default : (Pair(time, 1), Pair(time, 4), Pair(time, 7));
        bool isValid = year is >= 1000 and <= 9999 && month is >= 1 and <= 12 && day >= 1 && day <= DateTime.DaysInMonth(year, month);
        if (!isValid || hour >= 24 || minute >= 60 || second >= 60) return null;
        return Min + (new DateOnly(year, month, day).DayNumber * 86_400L) + ((hour * 3600) + (minute * 60) + second);

        // Anything but two digits is out of every range.
        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        static int Pair(ReadOnlySpan<char> text, int at) =>
            char.IsAsciiDigit(text[at]) && char.IsAsciiDigit(text[at + 1]) ? (10 * (text[at] - '0')) + text[at + 1] - '0' : 10_000;
    }

    private static CultureInfo CreateDayFirstCulture()
    {
        var culture = (CultureInfo)CultureInfo.InvariantCulture.Clone();
        culture.DateTimeFormat.ShortDatePattern = "dd/MM/yyyy";
        return culture;
    }

    [GeneratedRegex(@"^(\d\d?[-./]\d\d?[-./]\d{4}|\d\d?/\d\d?/\d\d)($|,? \d\d?:)")]
    private static partial Regex Numeric();

    [GeneratedRegex(
        @"^(\d{4}[-./]\d\d?[-./]\d\d?|([A-Z][a-z]{2}, )?\d\d?[ -][A-Za-z]{3,9}[ -](\d\d){1,2}|[A-Za-z]{3,9} \d\d?,? \d{4})($|[T ]\d\d?:)")]
    private static partial Regex Unambiguous();
}
