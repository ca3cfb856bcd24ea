using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Data.Tables.Series;

/// <summary>Finds the <see cref="Frequency"/> that the series of all ranks share.</summary>
internal static class FrequencyInference
{
    private const double Hour = SeriesTime.Hour, Day = SeriesTime.Day, Week = 7 * Day;

    /// <summary>Returns the most frequent distance between neighbouring times; null if no series has two times. Collective.</summary>
    /// <param name="series">The times of each of this rank's series, in order.</param>
    /// <param name="areDates">False for plain numbers.</param>
    /// <param name="group">The ranks.</param>
    public static Frequency? Run(IReadOnlyList<SeriesTime[]> series, bool areDates, ReadingGroup group)
    {
        if (FindTopByCount(static time => time.Clock) is not { } step) return null;
        var local = new Frequency(step, areDates ? StepUnit.Second : StepUnit.Number);
        if (!areDates) return local;
        if (step > 27 * Day && !MovesThroughMonths()) return new(FindTopByCount(Frequency.MonthOf) ?? 1, StepUnit.Month);
        var business = new Frequency(1, StepUnit.BusinessDay);
        if (step == Day && Any(static times => times[^1].Clock - times[0].Clock > Week) && Fits(business)) return business;
        return !Fits(local) && FindTopByCount(static time => time.Instant) is { } utc && Fits(new(utc, StepUnit.UtcSecond))
            ? new(utc, StepUnit.UtcSecond)
            : local;

        bool Any(Func<SeriesTime[], bool> holds) => group.Run(() => series.Any(holds)).Contains(true);

        bool Fits(Frequency frequency) => !Any(times => times.Any(time => frequency.Steps(times[0], time) is null));

        // Four weeks and 30 days look like months, but move through them.
        bool MovesThroughMonths() => Any(static times => times.Select(static time => Math.Min(time.Date.Day, 28)).Distinct().Count() > 1)
            && !Any(times => times.Any(time => Math.Abs(Math.IEEERemainder(time.Clock - times[0].Clock, step)) > Hour));

        double? FindTopByCount(Func<SeriesTime, double> place)
        {
            IEnumerable<double> distances = series
                .SelectMany(times => times.Zip(times.Skip(1), (before, time) => Math.Round(place(time) - place(before), 6)))
                .Where(static distance => distance > 0);
            return ByKey.FindTopByCount(group, distances, BitConverter.DoubleToUInt64Bits, count: 1) is [var max] ? max : null;
        }
    }
}
