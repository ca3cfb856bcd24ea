using System.Text.Json.Serialization;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>What the step of a <see cref="Frequency"/> counts.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<StepUnit>))]
internal enum StepUnit
{
    [JsonStringEnumMemberName("number")] Number,

    /// <summary>Seconds on the local clock, so that a day keeps its rhythm across daylight saving time.</summary>
    [JsonStringEnumMemberName("second")] Second,

    /// <summary>Seconds in UTC, for times that are regular only there.</summary>
    [JsonStringEnumMemberName("utc_second")] UtcSecond,

    /// <summary>Days from Monday to Friday.</summary>
    [JsonStringEnumMemberName("business_day")] BusinessDay,
    [JsonStringEnumMemberName("month")] Month,
}

/// <summary>The distance between the rows of a series, and its calendar. Immutable.</summary>
/// <remarks>
/// Business days, month ends, and the first or last business days of months keep their calendar. Seasons follow the local clock. When
/// daylight saving time ends, the repeated hour counts once, and forecasts keep the last offset from UTC.
/// </remarks>
internal sealed record Frequency(double Step, StepUnit Unit)
{
    private const double Hour = SeriesTime.Hour, Day = SeriesTime.Day, Week = 7 * Day, Year = 365.25 * Day;

    // The share of a step by which a time may be early or late.
    private const double Jitter = 0.25;

    /// <summary>The times that are steps, for <see cref="StepUnit.Second"/>; null for all.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public OpeningHours? Opening { get; init; }

    /// <summary>The mean length of a step, in seconds or in the column's own numbers.</summary>
    [JsonIgnore]
    public double Length => Unit switch
    {
        StepUnit.Month => Step * Year / 12,
        StepUnit.BusinessDay => Week / 5,
        _ => Opening is null ? Step : Week / Opening.Count,
    };

    /// <summary>The distance between neighbouring steps within opening hours.</summary>
    [JsonIgnore]
    public double OpenLength => Opening is null ? Length : Step;

    /// <summary>Returns the number of steps between two times; null if it is not a whole number, or a time is closed.</summary>
    public double? Steps(SeriesTime from, SeriesTime to)
    {
        double steps = (PlaceOf(to) - PlaceOf(from)) / Step;
        bool isWhole = Math.Abs(steps - Math.Round(steps)) <= (Unit == StepUnit.Month ? 0 : Jitter);
        if (!isWhole) return null;
        return Opening is null ? Math.Round(steps) : Opening.CountOpenSteps(from, Math.Round(steps));
    }

    /// <summary>Returns a later time with the same offset from UTC.</summary>
    /// <param name="time">A time of the series.</param>
    /// <param name="steps">The number of steps to add.</param>
    /// <param name="day">For months, the day of the month.</param>
    public SeriesTime Add(SeriesTime time, int steps, MonthDay day)
    {
        if (Opening is not null) return Opening.Add(time, steps);
        if (Unit == StepUnit.BusinessDay)
        {
            double weekday = WeekdayOf(time.Clock) + steps;
            return time with { Clock = time.Clock + ((steps + (2 * Math.Floor(weekday / 5))) * Day) };
        }

        if (Unit != StepUnit.Month) return time with { Clock = Math.Round(time.Clock + (steps * Step), 6) };
        DateTime month = time.Date.AddMonths((int)(steps * Step));
        return SeriesTime.Of(day.In(month)) with { Offset = time.Offset };
    }

    /// <summary>Returns the numbers of steps in an hour, a day, a week and a year, as far as they can be seasons.</summary>
    public IEnumerable<int> Cycles()
    {
        double[] periods = Unit == StepUnit.Number ? [] : Length < Day ? [Hour, Day, Week] : [Week, Year];
        IEnumerable<double> cycles = Opening is null ? periods.Select(period => period / Length) : ListOpenCycles(Opening);
        return cycles.Where(static steps => steps is >= 2 and <= 20_000).Select(static steps => (int)Math.Round(steps)).Distinct();
    }

    /// <summary>Returns the fields of the calendar that change from step to step, and repeat within a span of steps.</summary>
    public IEnumerable<CalendarField> Calendar(int steps)
    {
        (CalendarField Field, double Period, int Repeats)[] all =
        [
            (CalendarField.TimeOfDay, Day, 2), (CalendarField.DayOfWeek, Week, 2), (CalendarField.DayOfMonth, 28 * Day, 6),
            (CalendarField.DayOfYear, 360 * Day, 2),
        ];
        return all.Where(one => Unit != StepUnit.Number && OpenLength < one.Period && steps * Length >= one.Repeats * one.Period)
            .Select(static one => one.Field);
    }

    /// <summary>Returns the step in words, such as "15 minutes".</summary>
    public override string ToString()
    {
        (double size, string name) = Unit switch
        {
            StepUnit.Number => (1, ""),
            StepUnit.BusinessDay => (1, " business day"),
            StepUnit.Month => Step % 12 == 0 ? (12, " year") : (1, " month"),
            _ => new[] { (Week, " week"), (Day, " day"), (Hour, " hour"), (60, " minute") }
                .FirstOrDefault(unit => Step % unit.Item1 == 0, (1, " second")),
        };
        return string.Create(CultureInfo.InvariantCulture, $"{Step / size}{name}{(Step == size || name is "" ? "" : "s")}");
    }

    /// <summary>Returns the day of the week, from 0 for Monday.</summary>
    public static double WeekdayOf(double clock) => (((Math.Floor(clock / Day) + 3) % 7) + 7) % 7;

    /// <summary>Returns the number of months since the year 0.</summary>
    public static double MonthOf(SeriesTime time) => (12 * time.Date.Year) + time.Date.Month;

    // Days of different lengths repeat only every week.
    private double[] ListOpenCycles(OpeningHours opening) =>
        Step < Day ? [opening.CountDailySteps() ?? 0, opening.Count] : [opening.Count, Year / Length];

    private double PlaceOf(SeriesTime time) => Unit switch
    {
        StepUnit.Month => MonthOf(time),
        StepUnit.UtcSecond => time.Instant,
        StepUnit.BusinessDay when WeekdayOf(time.Clock) >= 5 => double.NaN,
        StepUnit.BusinessDay => (5 * Math.Floor(((time.Clock / Day) + 3) / 7)) + WeekdayOf(time.Clock),
        _ => time.Clock,
    };
}

/// <summary>A feature of the time that is forecast.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<CalendarField>))]
internal enum CalendarField
{
    [JsonStringEnumMemberName("time_of_day")] TimeOfDay,
    [JsonStringEnumMemberName("day_of_week")] DayOfWeek,
    [JsonStringEnumMemberName("day_of_month")] DayOfMonth,
    [JsonStringEnumMemberName("day_of_year")] DayOfYear,
}
