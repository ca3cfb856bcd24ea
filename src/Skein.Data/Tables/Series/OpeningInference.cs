using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Data.Tables.Series;

/// <summary>Finds the <see cref="OpeningHours"/> that the series of all ranks share.</summary>
internal static class OpeningInference
{
    private const double Hour = SeriesTime.Hour, Day = SeriesTime.Day;

    // Mondays, Wednesdays and Fridays are mostly two days apart, but lie on a grid of days.
    private static readonly double[] FinerSteps = [Day, Hour, Hour / 2, Hour / 4];

    /// <summary>Returns a frequency that skips the closed times, or the given one if there are none. Collective.</summary>
    /// <param name="frequency">The result of <see cref="FrequencyInference"/>.</param>
    /// <param name="series">The times of the known targets of each of this rank's series.</param>
    /// <param name="group">The ranks.</param>
    public static Frequency Run(Frequency frequency, SeriesTime[][] series, ReadingGroup group)
    {
        if (ChooseStep(frequency, series, group) is not { } step) return frequency;

        long[] own = [.. series.SelectMany(static times => times).Select(time => OpeningHours.SlotOf(time, step)).Distinct()];
        long[] slots = [.. group.Concat(own).Distinct().Order()];
        OpeningHours? opening = ClosedTimes.FindShared(slots, step);
        if (opening is null || (frequency.Unit == StepUnit.BusinessDay && opening.Week == OpeningHours.BusinessDays.Week)) return frequency;

        // A finer grid must be the table's calendar. A stray time between the steps is an error.
        bool isFiner = frequency.Unit == StepUnit.Second && step < frequency.Step;
        if (isFiner && !ClosedTimes.IsRegular(slots, opening)) return frequency;
        return new(step, StepUnit.Second) { Opening = opening };
    }

    private static double? ChooseStep(Frequency frequency, SeriesTime[][] series, ReadingGroup group)
    {
        if (frequency.Unit == StepUnit.BusinessDay) return Day;
        if (frequency.Unit != StepUnit.Second || frequency.Step >= OpeningHours.Days * Day) return null;
        if (Fits(frequency.Step)) return OpeningHours.Allows(frequency.Step) ? frequency.Step : null;
        return FinerSteps.Where(step => step < frequency.Step && Fits(step)).Cast<double?>().FirstOrDefault();

        bool Fits(double step)
        {
            var grid = new Frequency(step, StepUnit.Second);
            return !group.Run(() => series.Any(times => times.Any(time => grid.Steps(times[0], time) is null))).Contains(true);
        }
    }
}
