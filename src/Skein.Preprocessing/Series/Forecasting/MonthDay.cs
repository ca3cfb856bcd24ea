namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>The day of the month on which a series of months, quarters or years has its rows.</summary>
/// <param name="Day">From 1 to 31; a shorter month has its last day instead.</param>
/// <param name="WeekendShift">1 or -1 to move from a weekend to the next or the previous business day; 0 to stay.</param>
internal readonly record struct MonthDay(int Day, int WeekendShift = 0)
{
    private const int Last = 31;

    /// <summary>Returns the rule that gives the most of some dates, since holidays may have moved a few.</summary>
    public static MonthDay Of(DateTime[] dates)
    {
        IEnumerable<MonthDay> rules = dates.Select(static date => date.Day).Append(Last).Distinct().OrderDescending()
            .Select(static day => new MonthDay(day)).Concat([new(Last, -1), new(1, 1)]);
        return rules.MaxBy(rule => dates.Count(date => rule.In(date) == date));
    }

    /// <summary>Returns this day in the month of a date, at the same time of day.</summary>
    public DateTime In(DateTime month)
    {
        DateTime date = month.AddDays(Math.Min(Day, DateTime.DaysInMonth(month.Year, month.Month)) - month.Day);
        while (WeekendShift != 0 && date.DayOfWeek is DayOfWeek.Saturday or DayOfWeek.Sunday) date = date.AddDays(WeekendShift);
        return date;
    }
}
