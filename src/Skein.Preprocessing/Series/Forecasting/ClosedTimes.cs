using static Skein.Preprocessing.Series.Forecasting.OpeningHours;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>Tells the times at which a series is closed from its random gaps.</summary>
/// <remarks>
/// A time of day, a weekday or a single step of the week is closed if it has been missing too often for chance, given the share of gaps at
/// the others. Whole days and weeks without rows, such as holidays, are no evidence.
/// <para>Two closed Sundays are enough evidence; a table with other gaps needs at least five. A target of 0 counts as open, even if it
/// comes from <c>--frequency</c>. Steps and seasons count open times, so a shop that closes on Sundays has a season of 6. The horizon
/// counts the times at which any series is open, and each series skips those that are missing from its last 26 weeks.</para>
/// <para>Times that were open in at most 15% of the weeks, and not in both of the last two, are left out: the rarest first, up to 3% of all
/// times. New rows at closed times are left out, or refused by a model of business days.</para>
/// </remarks>
internal static class ClosedTimes
{
    // The probability of closing any place of a period by chance.
    private const double Significance = 1e-4;
    private const int FewestCycles = 3, FewestRegularCycles = 2, RecentWeeks = 26;

    // A series may open at so many of its closed times, such as on the Sundays before Christmas.
    private const double RareShare = 0.15;

    // A table's rows at its closed times are left out, so they must be few. Otherwise only the rarer times are closed.
    private const double MaxClosedRows = 0.03;
    private static readonly double[] SharedRareShares = [RareShare, 0.1, 0.05, 0];

    /// <summary>Returns the opening hours of a table, outside which it has few rows or none; null if it is always open.</summary>
    /// <param name="slots">The distinct slots of all series' targets, in order.</param>
    /// <param name="step">Their length in seconds.</param>
    public static OpeningHours? FindShared(long[] slots, double step)
    {
        return SharedRareShares.Select(share => Find(slots, step, share, isShared: true)).FirstOrDefault(LosesFewRows);

        bool LosesFewRows(OpeningHours? hours) =>
            hours is not null && slots.Count(slot => !hours.IsOpen(slot)) <= MaxClosedRows * slots.Length;
    }

    /// <summary>Returns the usual opening hours of one series in its latest weeks; null if it is always open.</summary>
    public static OpeningHours? FindOwn(TimeSeries series, Frequency frequency)
    {
        double step = frequency.Unit == StepUnit.BusinessDay ? SeriesTime.Day : frequency.Step;
        if (frequency.Unit is not (StepUnit.Second or StepUnit.BusinessDay) || !Allows(step)) return null;

        int first = Math.Max(0, series.Values.Length - (int)Math.Round(RecentWeeks * Days * SeriesTime.Day / frequency.Length));
        int[] known = [.. Enumerable.Range(first, series.Values.Length - first).Where(at => !double.IsNaN(series.Values[at]))];
        if (known.Length == series.Values.Length - first) return null;
        long[] slots = [.. known.Select(at => SlotOf(series.Times[at], step)).Distinct().Order()];
        return Find(slots, step, RareShare, isShared: false);
    }

    /// <summary>Returns whether all slots are open, and no open time of the week has had only one of them.</summary>
    public static bool IsRegular(long[] slots, OpeningHours opening) =>
        slots.All(opening.IsOpen) && slots.GroupBy(slot => PlaceOf(slot, opening.Week.Length)).All(static place => place.Count() > 1);

    // A table has one calendar, so it needs less evidence than each of its thousands of series.
    private static OpeningHours? Find(long[] slots, double step, double rareShare, bool isShared)
    {
        if (slots is []) return null;
        int perDay = (int)(SeriesTime.Day / step);
        long[] days = [.. slots.Select(slot => CycleOf(slot, perDay)).Distinct()];
        bool[] closedHours = FindClosedPlaces(slots, perDay, rareShare, isShared);
        bool[] closedDays = FindClosedPlaces(days, Days, rareShare, isShared);
        bool[] closedSteps = FindClosedPlaces(slots, Days * perDay, rareShare, isShared);

        // Weekends are closed so often that one suffices, as for business days.
        bool lacksWeekends = days[^1] - days[0] > Days && days.All(static day => PlaceOf(day, Days) < 5);
        if (isShared && lacksWeekends) closedDays.AsSpan(5).Fill(true);

        string week = string.Concat(closedSteps.Select((isClosed, place) =>
            isClosed || closedHours[place % perDay] || closedDays[place / perDay] ? Closed : Open));
        return week.Contains(Closed) && week.Contains(Open) ? new(week) : null;
    }

    private static bool[] FindClosedPlaces(long[] slots, int period, double rareShare, bool isShared)
    {
        var counts = new int[period];
        foreach (long slot in slots) counts[PlaceOf(slot, period)]++;

        // The first and the last cycle may be incomplete.
        int cycles = slots.Select(slot => CycleOf(slot, period)).Distinct().Count();
        int firstPlace = PlaceOf(slots[0], period), lastPlace = PlaceOf(slots[^1], period);
        int[] chances = [.. counts.Select((_, place) => cycles - (place < firstPlace ? 1 : 0) - (place > lastPlace ? 1 : 0))];

        int[] usual = [.. Enumerable.Range(0, period).Where(place => counts[place] > rareShare * chances[place])];
        double usualChances = usual.Sum(place => (double)chances[place]);
        double gaps = usualChances - usual.Sum(place => (double)counts[place]);
        double gapShare = (gaps + 1) / (usualChances + 2);
        return [.. Enumerable.Range(0, period).Select(IsClosed)];

        bool IsClosed(int place)
        {
            (int count, int chance) = (counts[place], chances[place]);
            if (usual.Length == 0 || count > rareShare * chance || HasOpened(slots, period, place)) return false;
            if (isShared && gaps == 0 && count == 0 && chance >= FewestRegularCycles) return true;
            return chance >= FewestCycles && BoundLogProbability(count, chance, gapShare) < Math.Log(Significance / period);
        }
    }

    // A shop that has begun to open on Sundays has few of them too, but the latest two.
    private static bool HasOpened(long[] slots, int period, int place)
    {
        long latest = slots[^1] - PlaceOf(slots[^1] - place, period);
        return Array.BinarySearch(slots, latest) >= 0 && Array.BinarySearch(slots, latest - period) >= 0;
    }

    // The union bound for at most so many rows in so many chances.
    private static double BoundLogProbability(int count, int chances, double gapShare)
    {
        double logChoices = Enumerable.Range(0, count).Sum(taken => Math.Log((chances - taken) / (taken + 1.0)));
        return logChoices + ((chances - count) * Math.Log(gapShare));
    }
}
