using System.Text.Json.Serialization;
using System.Text.RegularExpressions;
using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Series;

/// <summary>How a time column is written.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<TimeNotation>))]
internal enum TimeNotation
{
    [JsonStringEnumMemberName("number")] Number,
    [JsonStringEnumMemberName("date")] Date,

    /// <summary>As in 20240131.</summary>
    [JsonStringEnumMemberName("compact_date")] CompactDate,
    [JsonStringEnumMemberName("week")] Week,
    [JsonStringEnumMemberName("month")] Month,
    [JsonStringEnumMemberName("quarter")] Quarter,

    /// <summary>A year and its day, as in 2024366.</summary>
    [JsonStringEnumMemberName("ordinal_date")] OrdinalDate,

    /// <summary>A year and one of its <see cref="YearPeriods"/>.</summary>
    [JsonStringEnumMemberName("counted")] Counted,
}

/// <summary>Periods that have no dates, such as the 13 of a fiscal year: their numbers in each year, and the digits of one.</summary>
internal sealed record YearPeriods(int First, int Last, int Digits)
{
    [JsonIgnore]
    public int Count => Last - First + 1;
}

/// <summary>The time of a row.</summary>
/// <param name="Clock">A number, or the local time in seconds since 1970. A period has the time of its start.</param>
/// <param name="Offset">The offset from UTC in minutes; null if the time has none.</param>
internal readonly record struct SeriesTime(double Clock, int? Offset = null)
{
    public const double Hour = 3600, Day = 24 * Hour;

    public double Instant => Clock - (60.0 * (Offset ?? 0));

    public DateTime Date => DateTime.UnixEpoch.AddTicks(DateText.Microseconds(Math.Clamp(Clock, DateText.Min, DateText.Max - 1)) * 10);

    public static SeriesTime Of(DateTime date) => new(DateText.Seconds(new(date.Ticks, TimeSpan.Zero)));

    public static SeriesTime At(double instant, int? offset) => new(instant + (60.0 * (offset ?? 0)), offset);
}

/// <summary>The column that orders the rows of a series, and its notation. Immutable.</summary>
/// <param name="Name">The column.</param>
/// <param name="Notation">How it is written.</param>
/// <param name="DayFirst">Whether 01/02/2024 is 1 February; null if the training data had no such dates.</param>
/// <param name="Separator">What stands between the year and the number of a period, such as <c>-Q</c>.</param>
internal sealed partial record TimeColumn(
    string Name, TimeNotation Notation = TimeNotation.Number, bool? DayFirst = null, string? Separator = null)
{
    private const string CompactDay = "yyyyMMdd";

    /// <summary>The format of a compact date that has a time of day, such as <c>yyyyMMddHH</c>.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Pattern { get; init; }

    /// <summary>The periods of <see cref="TimeNotation.Counted"/>. The clock counts them from the year 0.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public YearPeriods? Periods { get; init; }

    /// <summary>The column of the year, if <see cref="Name"/> holds only the number of a period.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? YearColumn { get; init; }

    /// <inheritdoc cref="ColumnReading.HasTimes"/>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool HasTimes { get; init; }

    [JsonIgnore]
    public bool AreDates => Notation is not (TimeNotation.Number or TimeNotation.Counted);

    private static CultureInfo Invariant => CultureInfo.InvariantCulture;

    /// <summary>Returns the column of a period such as 2024-03, 2024-Q1 or 2024-W05; null for any other text.</summary>
    public static TimeColumn? OfPeriod(string name, string text) =>
        SplitPeriod(text) is var (_, separator, _) ? new(name, NotationOf(separator), Separator: separator) : null;

    /// <summary>Returns the parts of a period, whether or not the calendar has it; null for any other text.</summary>
    public static (int Year, string Separator, int Number)? SplitPeriod(string text) =>
        Period().Match(text) is { Success: true, Groups: var parts }
            ? (int.Parse(parts[1].ValueSpan, Invariant), parts[2].Value, int.Parse(parts[3].ValueSpan, Invariant))
            : null;

    /// <summary>Returns the columns that hold a time, the year first.</summary>
    public string[] ReadColumns() => YearColumn is null ? [Name] : [YearColumn, Name];

    /// <summary>Returns the text that <see cref="Parse"/> takes for a <see cref="YearColumn"/> and its period.</summary>
    public string JoinPeriod(string? year, string? period)
    {
        return $"{Plain(year)}{Separator}{Plain(period)}";

        // A column of whole numbers with gaps is often exported as 2024.0.
        static string? Plain(string? cell) =>
            double.TryParse(cell, NumberStyles.AllowDecimalPoint, Invariant, out double number) ? number.ToString(Invariant) : cell;
    }

    /// <summary>Reads a cell; returns null if it is not a time in this notation.</summary>
    public SeriesTime? Parse(string text)
    {
        switch (Notation)
        {
            case TimeNotation.Number when HasTimes && TimeText.TryParse(text, out double seconds):
                return new(seconds);
            case TimeNotation.Number:
                return double.TryParse(text, Invariant, out double number) && double.IsFinite(number) ? new(number) : null;
            case TimeNotation.CompactDate when DateTime.TryParseExact(text, Pattern ?? CompactDay, Invariant, default, out DateTime day):
                return SeriesTime.Of(day);
            case TimeNotation.OrdinalDate when int.TryParse(text, Invariant, out int code) && code is > 1000_000 and < 9000_000:
                DateTime date = new DateTime(code / 1000, 1, 1).AddDays((code % 1000) - 1);
                return date.Year == code / 1000 ? SeriesTime.Of(date) : null;
            case TimeNotation.Date or TimeNotation.CompactDate or TimeNotation.OrdinalDate:
                CellConverter.ReadDate(text, DayFirst, static order => order, out double instant);
                return double.IsNaN(instant) ? null : SeriesTime.At(instant, DateText.OffsetOf(text));
        }

        if (SplitPeriod(text) is not ( >= 1000 and < 9000 and var year, var mark, var count)) return null;
        if (mark != Separator && NotationOf(mark) != Notation) return null;
        if (Periods is var (first, last, _)) return count < first || count > last ? null : new((year * Periods.Count) + count - first);
        int month = Notation == TimeNotation.Quarter ? (3 * count) - 2 : count;
        if (count < 1 || (Notation == TimeNotation.Week ? count > ISOWeek.GetWeeksInYear(year) : month > 12)) return null;
        return SeriesTime.Of(Notation == TimeNotation.Week ? ISOWeek.ToDateTime(year, count, DayOfWeek.Monday) : new(year, month, 1));
    }

    /// <summary>Writes a time in this notation; a date in ISO 8601.</summary>
    public string Format(SeriesTime time) => Notation switch
    {
        TimeNotation.Number => time.Clock.ToString(Invariant),
        TimeNotation.CompactDate => time.Date.ToString(Pattern ?? CompactDay, Invariant),
        TimeNotation.OrdinalDate => $"{time.Date.Year}{time.Date.DayOfYear:000}",
        TimeNotation.Counted when Periods is var (first, _, digits) =>
            $"{Math.Floor(time.Clock / Periods.Count)}{Separator}" + $"{(time.Clock % Periods.Count) + first}".PadLeft(digits, '0'),
        TimeNotation.Week => $"{ISOWeek.GetYear(time.Date)}{Separator}{ISOWeek.GetWeekOfYear(time.Date):00}",
        TimeNotation.Month => $"{time.Date.Year}{Separator}{time.Date.Month:00}",
        TimeNotation.Quarter => $"{time.Date.Year}{Separator}{(time.Date.Month + 2) / 3}",
        _ when time.Offset is null => DateText.Format(time.Clock),
        _ => time.Date.ToString("yyyy-MM-dd'T'HH:mm:ss.FFFFFF", Invariant) + ColumnReading.FormatOffset(time.Offset),
    };

    /// <summary>Divides rows into series, in the order of their first rows, and sorts each by time.</summary>
    /// <param name="series">Each row's series.</param>
    /// <param name="times">Each row's time.</param>
    /// <param name="locate">Describes a row for a message.</param>
    /// <exception cref="InvalidDataException">A series has a time twice.</exception>
    public int[][] Order(IReadOnlyList<string> series, IReadOnlyList<SeriesTime> times, Func<int, string> locate)
    {
        int[][] all =
        [
            .. Enumerable.Range(0, times.Count).GroupBy(row => series[row])
                .Select(rows => rows.OrderBy(row => times[row].Instant).ToArray()),
        ];
        foreach (int[] rows in all)
        {
            for (int at = 1; at < rows.Length; at++)
            {
                SeriesTime time = times[rows[at]];
                if (!IsDuplicate(time, times[rows[at - 1]], at > 1 ? times[rows[at - 2]] : null)) continue;
                throw Duplicate(time, series[rows[at]], locate(rows[at]), locate(rows[at - 1]));
            }
        }

        return all;
    }

    /// <summary>Returns whether a time wrongly repeats the previous one. A series of hours or less may repeat an autumn hour.</summary>
    public bool IsDuplicate(SeriesTime time, SeriesTime previous, SeriesTime? beforeThat) =>
        time.Instant == previous.Instant && !(MayRepeat(time) && time.Instant - beforeThat?.Instant is > 0 and <= SeriesTime.Hour);

    /// <summary>Returns the error for two rows of a series that have the same time.</summary>
    public InvalidDataException Duplicate(SeriesTime time, string series, string place, string earlierPlace) => new(
        $"{place}: '{Name}' has the duplicate time {Format(time)}"
        + $"{(series is "" ? "" : $" in the series {CellText.Quote(series)}")}, as in {earlierPlace}; keep one row for "
        + $"each time{(series is "" ? ", or pass --group-column if the rows belong to several series" : "")}"
        + $" ({AdviseOnDuplicate(time)})");

    private string AdviseOnDuplicate(SeriesTime time)
    {
        const string Sums = "a forecast sums transactions if it is trained with --frequency";
        if (!AreDates) return "a forecast takes two columns as --time-column YEAR,MONTH; otherwise join the parts of a time, as in 2024-03";
        return time.Clock % SeriesTime.Day == 0
            ? $"if another column has the hour, join the two, as in 2024-03-01T14:00; {Sums} day, week or month"
            : $"{Sums} hour, day, week or month";
    }

    // Local clocks repeat an hour when daylight saving time ends: in Europe, in North America, and in Australia and New Zealand.
    private bool MayRepeat(SeriesTime time) => Notation == TimeNotation.Date && time.Offset is null
        && time.Date is { DayOfWeek: DayOfWeek.Sunday, Hour: >= 1 and <= 3 }
        && time.Date is { Month: 10, Day: >= 25 } or { Month: 4 or 11, Day: <= 7 };

    private static TimeNotation NotationOf(string separator) => separator.AsSpan().ContainsAny('Q', 'q') ? TimeNotation.Quarter
        : separator.AsSpan().ContainsAny('W', 'w') ? TimeNotation.Week
        : TimeNotation.Month;

    [GeneratedRegex("^([0-9]{4})([-/_ QWMqwm]{0,2})([0-9]{1,2})$")]
    private static partial Regex Period();
}
