using System.Text.Json.Serialization;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>
/// The steps of a week at which a series is open, on its local clock. A slot is the number of a step, open or closed, since Monday, 29
/// December 1969. Immutable.
/// </summary>
internal sealed class OpeningHours
{
    public const char Open = '1', Closed = '0';
    public const int Days = 7;

    private const double Day = SeriesTime.Day, ShortestStep = 60;
    private const int MaxListed = 3;

    // A row that is early by this share of a step is still in its slot.
    private const double Margin = 0.125;

    private readonly int[] openPlaces;

    /// <exception cref="ArgumentException">No step is open, or the days differ in length.</exception>
    public OpeningHours(string week)
    {
        Week = week;
        openPlaces = [.. Enumerable.Range(0, week.Length).Where(place => week[place] == Open)];
        if (openPlaces is [] || week.Length % Days != 0) throw new ArgumentException("the opening hours are not those of a week");
    }

    /// <summary><see cref="Open"/> or <see cref="Closed"/> for each step from Monday morning.</summary>
    public string Week { get; }

    /// <summary>The length of a step in seconds.</summary>
    [JsonIgnore]
    public double Step => Day / StepsPerDay;

    /// <summary>The number of open steps in a week.</summary>
    [JsonIgnore]
    public int Count => openPlaces.Length;

    private int StepsPerDay => Week.Length / Days;

    /// <summary>The opening hours of <see cref="StepUnit.BusinessDay"/>.</summary>
    public static OpeningHours BusinessDays { get; } = new("1111100");

    /// <summary>Returns whether a step in seconds divides days into slots.</summary>
    public static bool Allows(double step) => step >= ShortestStep && Day % step == 0;

    public static long SlotOf(SeriesTime time, double step) =>
        (long)Math.Floor(((time.Clock + (3 * Day)) / step) + (step < Day ? Margin : 0));

    /// <summary>Returns the number of the period that has a slot, also before 1970.</summary>
    public static long CycleOf(long slot, int period) => (slot - PlaceOf(slot, period)) / period;

    /// <summary>Returns a slot's position in its period.</summary>
    public static int PlaceOf(long slot, int period) => (int)(((slot % period) + period) % period);

    public bool IsOpen(SeriesTime time) => IsOpen(SlotOf(time, Step));

    public bool IsOpen(long slot) => Week[PlaceOf(slot, Week.Length)] == Open;

    /// <summary>Returns how many of some steps after a time are open; null if the first or the last is closed.</summary>
    public double? CountOpenSteps(SeriesTime from, double steps)
    {
        long slot = SlotOf(from, Step);
        return CountOpenBefore(slot + (long)steps) - CountOpenBefore(slot);
    }

    /// <summary>Returns the time some open steps after an open one.</summary>
    public SeriesTime Add(SeriesTime time, int steps)
    {
        long slot = SlotOf(time, Step);
        long index = CountOpenBefore(slot)!.Value + steps;
        long later = (CycleOf(index, Count) * Week.Length) + openPlaces[PlaceOf(index, Count)];
        return time with { Clock = time.Clock + ((later - slot) * Step) };
    }

    /// <summary>Returns the number of open steps in a day, if it is the same on all open days; otherwise null.</summary>
    public int? CountDailySteps() =>
        ListDays().Select(static day => day.Count(static step => step == Open)).Except([0]).ToArray() is [var only] ? only : null;

    /// <summary>Names the closed times, as in "on Sundays, and outside 09:00 to 17:00".</summary>
    public string DescribeClosed()
    {
        string[] days = ListDays();
        string[] closedDays = [.. Enumerable.Range(0, Days).Where(day => !days[day].Contains(Open)).Select(NameDay)];
        string[] hours = [.. days.Where(static day => day.Contains(Open)).Distinct()];
        string? onDays = closedDays is [] ? null : $"on {Join(closedDays)}";
        if (hours is [var all] && !all.Contains(Closed)) return onDays!;

        string[] spans = [.. ListSpans(hours[0])];
        string atHours = hours.Length == 1 && spans.Length <= MaxListed ? $"outside {Join(spans)}" : "outside each day's opening hours";
        return onDays is null ? atHours : $"{onDays}, and {atHours}";

        static string NameDay(int day) => $"{(DayOfWeek)((day + 1) % Days)}s";

        static string Join(string[] words) => words.Length == 1 ? words[0] : $"{string.Join(", ", words[..^1])} and {words[^1]}";
    }

    private string[] ListDays() => [.. Week.Chunk(StepsPerDay).Select(static day => new string(day))];

    private IEnumerable<string> ListSpans(string day)
    {
        for (int start = day.IndexOf(Open); start >= 0;)
        {
            int end = (day + Closed).IndexOf(Closed, start);
            yield return $"{FormatClock(start)} to {FormatClock(end)}";
            start = day.IndexOf(Open, end);
        }

        string FormatClock(int place) =>
            string.Create(CultureInfo.InvariantCulture, $"{(int)(place * Step / 3600):00}:{(int)(place * Step / 60) % 60:00}");
    }

    private long? CountOpenBefore(long slot)
    {
        int index = Array.BinarySearch(openPlaces, PlaceOf(slot, Week.Length));
        return index < 0 ? null : (CycleOf(slot, Week.Length) * Count) + index;
    }
}
