using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Data.Tables.Inference;

/// <summary>Records a column's times of day, durations and <see cref="DateSpellings"/>, and their ambiguities.</summary>
/// <remarks>
/// Numbers may be Excel's serial dates if they name at least 28 days between 1990 and 2034, on average at most a week apart, or if the
/// column has a name such as <c>order_date</c>. Plain numbers among times are read as seconds.
/// </remarks>
internal sealed partial class TimeStatistics
{
    private const double Day = 86_400, Year = 365.25 * Day, LongestShortYears = 98;

    // So many different "years" within 1 to 31 are rather the days of a month.
    private const int DaysSpan = 26, LastDay = 31;

    // Excel's serial numbers of 1 January 1970 and 2050.
    private const double FirstSerial = 25_569, LastSerial = 54_789;

    // Those of 1990 and 2035.
    private const double FirstRecentSerial = 32_874, LastRecentSerial = 49_310;
    private const int FewestDays = 28, DaysPerWeek = 7;

    private long twoParts, versions, shortPeriods;
    private double firstShort = double.PositiveInfinity, lastShort = double.NegativeInfinity;
    private int minShortYear = int.MaxValue, greatestShortYear;
    private string timeExample = "", dateExample = "";

    /// <summary>The number of times of day and durations.</summary>
    public long Times { get; private set; }

    /// <summary>The number of <see cref="Times"/> that are dates too, such as the placeholder 1900-01-01.</summary>
    public long OnFirstDays { get; private set; }

    /// <summary>The number of months that are numbers too, and have a leading zero, as in 01.2019.</summary>
    public long DottedMonths { get; private set; }

    public bool HasTimesWithoutDate => Times > OnFirstDays;

    public static bool FitsSerialDates(ColumnStatistics column) => column is { Min: >= FirstSerial, Max: <= LastSerial };

    public void AddTime(ReadOnlySpan<char> text, int occurrences)
    {
        Times += occurrences;
        if (TimeText.HasTwoParts(text)) twoParts += occurrences;
        if (TimeText.IsOnFirstDay(text)) OnFirstDays += occurrences;
        else if (timeExample is "") timeExample = CellText.Quote(text);
    }

    public void AddPaddedFraction(ReadOnlySpan<char> text, int occurrences)
    {
        if (text is [_, _, '.', _, _, _, _] && DateSpellings.Parse(text) is not null) DottedMonths += occurrences;
    }

    public void AddDate(SpelledDate date, ReadOnlySpan<char> text, int occurrences)
    {
        if (date.ShortYear is not { } year) return;
        minShortYear = Math.Min(minShortYear, year);
        greatestShortYear = Math.Max(greatestShortYear, year);
        if (dateExample is "") dateExample = CellText.Quote(text);
        if (date.MayBeVersion) versions += occurrences;
        if (!date.IsPeriod) return;
        shortPeriods += occurrences;
        firstShort = Math.Min(firstShort, date.DayFirst);
        lastShort = Math.Max(lastShort, date.DayFirst);
    }

    public void Write(BinaryWriter writer)
    {
        Array.ForEach([Times, OnFirstDays, DottedMonths, twoParts, versions, shortPeriods], writer.Write);
        Array.ForEach([firstShort, lastShort], writer.Write);
        Array.ForEach([minShortYear, greatestShortYear], writer.Write);
        Array.ForEach([timeExample, dateExample], writer.Write);
    }

    public void Merge(BinaryReader reader)
    {
        Times += reader.ReadInt64();
        OnFirstDays += reader.ReadInt64();
        DottedMonths += reader.ReadInt64();
        twoParts += reader.ReadInt64();
        versions += reader.ReadInt64();
        shortPeriods += reader.ReadInt64();
        firstShort = Math.Min(firstShort, reader.ReadDouble());
        lastShort = Math.Max(lastShort, reader.ReadDouble());
        minShortYear = Math.Min(minShortYear, reader.ReadInt32());
        greatestShortYear = Math.Max(greatestShortYear, reader.ReadInt32());
        string laterTime = reader.ReadString(), laterDate = reader.ReadString();
        if (timeExample is "") timeExample = laterTime;
        if (dateExample is "") dateExample = laterDate;
    }

    /// <summary>Returns why a column's dates may be something else, or null.</summary>
    public string? FindDoubt(long dates)
    {
        if (versions > 0 && versions == dates) return $"{dateExample} may be a version";
        // Jan-49 to Dec-60 would be torn into the 1950s and the year 2049.
        if (lastShort - firstShort > LongestShortYears * Year) return $"the century of {dateExample} is unclear";
        bool coversDays = minShortYear >= 1 && greatestShortYear <= LastDay && greatestShortYear - minShortYear >= DaysSpan;
        return coversDays ? $"the last number of {dateExample} may be a day instead of a year" : null;
    }

    /// <summary>Returns the rest of a notice that starts with the column's name, or null.</summary>
    public string? Describe(ColumnStatistics column, ColumnType type) => type switch
    {
        ColumnType.Number when Times > 0 => DescribeTimes(column.Numbers),
        ColumnType.Number when FitsSerialDates(column) => DescribeSerials(column),
        ColumnType.DateTime when shortPeriods > 0 =>
            $"has dates such as {dateExample}, which are read as the months from {DateText.Format(firstShort)[..7]} to "
            + $"{DateText.Format(lastShort)[..7]}; otherwise write the years with four digits, or pass --column "
            + ShellWord.Quote($"{column.Name}:category"),
        _ => null,
    };

    private static string? DescribeSerials(ColumnStatistics column)
    {
        // Amounts rarely stay in so narrow a range, and codes rarely fill it.
        bool fillsCalendar = column is { IsInteger: true, Min: >= FirstRecentSerial, Max: <= LastRecentSerial, Distinct: >= FewestDays }
            && column.Max - column.Min < DaysPerWeek * column.Distinct;
        if (!fillsCalendar && !DateName().IsMatch(column.Name)) return null;
        return $"is read as a number, but {(fillsCalendar ? "may hold" : "its name suggests")} Excel's serial dates from "
            + $"{FormatSerial(column.Min)} to {FormatSerial(column.Max)}: to use their calendar, format the cells as dates, or write them "
            + "as 2024-01-31";
    }

    private static string FormatSerial(double serial) => DateText.Format(Math.Floor(serial - FirstSerial) * Day);

    private string DescribeTimes(long numbers)
    {
        string note = $"has times {(timeExample is "" ? "of day" : $"such as {timeExample}")}, which are read as seconds";
        if (numbers > Times) note += string.Create(CultureInfo.InvariantCulture, $", like its plain numbers ({numbers - Times:N0})");
        return twoParts > 0 ? $"{note}; 12:41 is hours and minutes, so write minutes and seconds as 0:12:41" : note;
    }

    [GeneratedRegex(
        @"(^|[\W_])(?i:date|datum|fecha)|[a-z]Date|(?i:(^|[\W_])(day|week|month|period|dob|dt|timestamp)|date|ed[\W_]?(at|on))$")]
    private static partial Regex DateName();
}
