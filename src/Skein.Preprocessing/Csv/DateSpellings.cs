using System.Text.RegularExpressions;
using static Skein.Preprocessing.Csv.TimeText;

namespace Skein.Preprocessing.Csv;

/// <summary>A date that <see cref="DateSpellings"/> has read.</summary>
/// <param name="DayFirst">The seconds since 1970 if the day precedes the month; NaN if that is no date.</param>
/// <param name="MonthFirst">Likewise, if the month precedes the day.</param>
/// <param name="Offset">The offset from UTC in minutes, or null.</param>
internal readonly record struct SpelledDate(double DayFirst, double MonthFirst, int? Offset)
{
    /// <summary>The two digits of a year that could also be a day, as in Jan-19 and 31.01.24; otherwise null.</summary>
    public int? ShortYear { get; init; }

    /// <summary>Whether it names a month, a quarter or the like instead of a day.</summary>
    public bool IsPeriod { get; init; }

    /// <summary>Whether it could as well be a version, such as 1.2.10.</summary>
    public bool MayBeVersion { get; init; }
}

/// <summary>
/// Parses the dates of databases, logs and reports that .NET's parser does not know. A month, quarter, half-year or ISO week is its first
/// day. Names are English, and two-digit years are from 1950 to 2049.
/// </summary>
internal static partial class DateSpellings
{
    private const int Longest = 80;

    private const string Name = "(?<name>jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:t|tember)?"
        + @"|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\.?";

    private const string Weekday = @"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]{0,6}\.?,? +)?";
    private const string Day = "(?<day>[0-9]{1,2})(?:st|nd|rd|th)?";
    private const string Month = "(?<month>[0-9]{1,2})";
    private const string LongYear = "(?<year>[12][0-9]{3})", AnyYear = "(?<year>[12][0-9]{3}|[0-9]{2})";

    // Codes such as 1234-05 are no months.
    private const string RecentYear = "(?<year>(?:1[89]|2[01])[0-9]{2})";
    private const string YearOrDay = "(?<year>(?<short>[0-9]{2}))";
    private const string Quarter = "(?:q|qtr|quarter) ?(?<quarter>[1-4])";

    private const string Clock = "(?<hours>[0-9]{1,2})(?<mark>[-:.])(?<minutes>[0-9]{2})"
        + @"(?:\k<mark>(?<seconds>[0-9]{2})(?:[.,:](?<fraction>[0-9]{1,9}))?)?(?:\s?(?<half>[ap])\.?m\.?)?";

    // After a hyphen, six digits are rather the serial number of an order.
    private const string CompactClock =
        "(?<!-)(?<hours>[0-9]{2})(?<minutes>[0-9]{2})(?<seconds>[0-9]{2})(?:[.](?<fraction>[0-9]{1,9}))?";

    private const string Offset = "(?<sign>[-+])(?<zoneHours>[01][0-9])(?::?(?<zoneMinutes>[0-5][0-9]))?";
    private const string Zone = $@"(?: ?(?<zone>z|utc|gmt|(?:utc|gmt)?{Offset}(?: [a-z]{{3,4}}| \([a-z ]+\))?))?";

    private static readonly string[] Names = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

    /// <summary>Returns null if a cell has none of the spellings, or names a day that does not exist.</summary>
    public static SpelledDate? Parse(ReadOnlySpan<char> cell)
    {
        cell = cell.Trim();
        if (cell.Length is < 4 or > Longest || !cell.ContainsAnyInRange('0', '9')) return null;
        if (Period().IsMatch(cell)) return ReadPeriod(Period().Match(cell.ToString()).Groups);
        return Date().IsMatch(cell) ? ReadDate(Date().Match(cell.ToString()).Groups) : null;
    }

    /// <summary>Returns null if a cell can be neither or both, as 10.2019 and the placeholder 1900-01-01 can.</summary>
    public static bool? IsDateRatherThanNumber(ReadOnlySpan<char> cell)
    {
        bool isDate = DateText.Parse(cell) is not (double.NaN, double.NaN);
        bool isNumber = (NumberParser.IsNumber(cell) && !CellText.IsMissingNumber(cell)) || TimeText.TryParse(cell, out _);
        if (isDate && cell is ['0', ..]) return true;
        return isDate == isNumber ? null : isDate;
    }

    private static SpelledDate? ReadPeriod(GroupCollection parts)
    {
        int year = ReadYear(parts);
        double start = parts["week"].Success ? FindWeek(year, ReadPart(parts, "week")) : ToSeconds(year, ReadMonth(parts), day: 1, 0);
        return double.IsNaN(start) ? null : new(start, start, null) { IsPeriod = true, ShortYear = ReadShortYear(parts) };
    }

    private static SpelledDate? ReadDate(GroupCollection parts)
    {
        if (ReadClock(parts) is not { } clock) return null;
        int? offset = ReadOffset(parts);
        long ticks = clock - ((offset ?? 0) * TimeSpan.TicksPerMinute);
        int year = ReadYear(parts), month = ReadMonth(parts), day = ReadPart(parts, "day");
        double dayFirst = ToSeconds(year, month, day, ticks);
        double monthFirst = parts["eitherOrder"].Success ? ToSeconds(year, month: day, day: month, ticks) : dayFirst;
        if (double.IsNaN(dayFirst) && double.IsNaN(monthFirst)) return null;

        bool isPadded = parts["day"].ValueSpan is ['0', _] || parts["month"].ValueSpan is ['0', _];
        return new(dayFirst, monthFirst, offset)
        {
            ShortYear = ReadShortYear(parts),
            MayBeVersion = parts["dotted"].Success && parts["short"].Success && !parts["hours"].Success && !isPadded && day <= 12,
        };
    }

    private static int ReadYear(GroupCollection parts) => CultureInfo.InvariantCulture.Calendar.ToFourDigitYear(ReadPart(parts, "year"));

    private static int? ReadShortYear(GroupCollection parts) => parts["short"].Success ? ReadPart(parts, "short") : null;

    private static int ReadMonth(GroupCollection parts)
    {
        if (parts["name"].Success) return 1 + Array.IndexOf(Names, parts["name"].Value[..3].ToLowerInvariant());
        if (parts["quarter"].Success) return (3 * ReadPart(parts, "quarter")) - 2;
        return parts["halfYear"].Success ? (6 * ReadPart(parts, "halfYear")) - 5 : ReadPart(parts, "month");
    }

    // Returns the ticks since midnight, or null if there is no such time.
    private static long? ReadClock(GroupCollection parts)
    {
        int hours = ReadPart(parts, "hours"), minutes = ReadPart(parts, "minutes"), seconds = ReadPart(parts, "seconds");
        if (hours > (parts["half"].Success ? 12 : 23) || minutes > 59 || seconds > 59) return null;
        if (parts["half"].Success) hours = (hours % 12) + (parts["half"].ValueSpan is "p" or "P" ? 12 : 0);
        return new TimeSpan(hours, minutes, seconds).Ticks + ReadTicks(parts["fraction"].Value);
    }

    private static int? ReadOffset(GroupCollection parts)
    {
        if (!parts["zone"].Success) return null;
        int minutes = (60 * ReadPart(parts, "zoneHours")) + ReadPart(parts, "zoneMinutes");
        return parts["sign"].ValueSpan is "-" ? -minutes : minutes;
    }

    private static double FindWeek(int year, int week) => week >= 1 && week <= ISOWeek.GetWeeksInYear(year)
        ? DateText.Seconds(new(ISOWeek.ToDateTime(year, week, DayOfWeek.Monday).Ticks, TimeSpan.Zero))
        : double.NaN;

    private static double ToSeconds(int year, int month, int day, long ticks)
    {
        if (month is < 1 or > 12 || day < 1 || day > DateTime.DaysInMonth(year, month)) return double.NaN;
        return DateText.Seconds(new DateTimeOffset(year, month, day, 0, 0, 0, TimeSpan.Zero).AddTicks(ticks));
    }

    [GeneratedRegex(
        "^(?:"
        // January 2019, JAN2019, Jan-19, Jan '19, 2019-Jan
        + $"{Name}(?:(?:[-/_]|,? )?{LongYear}|[-/_ ]?{YearOrDay}| ?['’](?<year>[0-9]{{2}}))|{LongYear}[-/_ ]?{Name}"
        // 01/2019, 2019-01, 2019M01, 2019年1月
        + $"|{Month}[-/.]{RecentYear}|{RecentYear}(?:[-/_]|[-_ ]?m){Month}|{LongYear}[年년] ?{Month}[月월]"
        // Q1 2010, Q1'10, 1Q10, 2010-Q1, 2010:Q1
        + $"|{Quarter}(?:(?:[-/_]|,? )?{RecentYear}|(?:[-/ ]| ?['’])(?<year>[0-9]{{2}}))|(?<quarter>[1-4])q[-/ '’]?{AnyYear}"
        + $"|{RecentYear}[-/_:. ]?{Quarter}"
        // H1 2019, 2019-H1, 2019-S1
        + $"|h(?<halfYear>[12])[-/_ ]{RecentYear}|{RecentYear}[-/_ ]?[hs](?<halfYear>[12])"
        // 2024-W05, W05 2024
        + $"|{RecentYear}[-/_ ]?w(?<week>[0-9]{{1,2}})|(?:w|week ?)(?<week>[0-9]{{1,2}})(?:[-/_]|,? ){RecentYear}"
        + ")$", RegexOptions.IgnoreCase | RegexOptions.CultureInvariant)]
    private static partial Regex Period();

    [GeneratedRegex(
        $"^{Weekday}(?:(?:"
        // 31-JAN-24, 31JAN2024, 31st of January, 2024, Jan. 31, 2024, Jan-31-2024, 2024-Jan-31
        + $"{Day}(?:[-/]|[.]? (?:of )?)?{Name}(?:[-/]|,? )?{AnyYear}|{Name}(?:[-/]| +){Day}(?:[-/]|,? |,){AnyYear}"
        + $"|{LongYear}[-/ ]{Name}[-/ ]{Day}"
        // 31.01.24, 31. 1. 2024, and 31-01-24 or 01-31-24
        + $"|{Day}(?<dotted>[.] ?){Month}[.] ?(?:{LongYear}|{YearOrDay})"
        + $@"|{Day}(?<eitherOrder>[-/]){Month}\k<eitherOrder>(?:{LongYear}|{YearOrDay})"
        // 2024-01-31 before an unusual clock, EXIF's 2024:01:31, 20240131T143507, 2024年1月31日
        + $@"|{LongYear}(?<dash>[-/_:]|[.] ?){Month}\k<dash>{Day}[.]?|{LongYear}(?<month>[0-9]{{2}})(?<day>[0-9]{{2}})(?=[t_ ])"
        + $"|{LongYear}[年년] ?{Month}[月월] ?{Day}[日일]"
        + $")(?:(?:[-t_:]|,? +(?:at |- )?)(?:{Clock}|{CompactClock}){Zone})?"
        // C's ctime and Unix's date: Wed Jan 31 14:35:07 +0000 2024
        + $"|{Name} +{Day} {Clock}{Zone} {LongYear}"
        + ")$", RegexOptions.IgnoreCase | RegexOptions.CultureInvariant)]
    private static partial Regex Date();
}
