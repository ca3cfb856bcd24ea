using Skein.Preprocessing.Series;

namespace Skein.Workloads.Forecasting;

/// <summary>Refuses a <c>--frequency</c> that is finer than the times, and so would invent periods without rows.</summary>
/// <remarks>Gaps prove nothing, because transactions may be rare. The times are coarser only if all of them lie on a wider grid.</remarks>
internal static class FrequencyCheck
{
    // Each period, with the properties that all times of a wider grid share. A month may be named by its last day.
    private static readonly (string Period, Func<DateTime, int>[] Phases)[] Periods =
    [
        ("hour", [static date => date.Hour % 2, static date => date.Hour % 3]),
        ("day", [static date => (int)date.DayOfWeek, static date => date.Day, CountDaysLeft]),
        ("week", [static date => date.Day, CountDaysLeft]),
        ("month", [static date => date.Month % 2, static date => date.Month % 3]),
    ];

    /// <summary>Checks the times of all ranks. Collective.</summary>
    /// <param name="period">The value of <c>--frequency</c>.</param>
    /// <param name="times">This rank's times.</param>
    /// <param name="column">Names the time column and its table.</param>
    /// <param name="group">The ranks.</param>
    /// <exception cref="InvalidDataException">The period is finer than the times.</exception>
    public static void Run(string period, SeriesTime[] times, string column, ReadingGroup group)
    {
        string? finest = Periods.SkipWhile(one => one.Period != period).FirstOrDefault(one => !one.Phases.Any(IsConstant)).Period;
        if (finest == period) return;
        string remedy = finest is null ? "remove the option" : $"pass --frequency {finest}";
        if (period == "hour" && IsConstant(static date => date.Hour)) remedy += ", or add the hour to each date, as in 2024-03-01T14:00";
        throw new InvalidDataException($"--frequency {period} is finer than the times in {column}: {remedy}");

        bool IsConstant(Func<DateTime, int> phase)
        {
            int[] local = [.. times.Select(time => phase(time.Date)).Distinct().Take(2)];
            return group.Concat(local).Distinct().Count() == 1;
        }
    }

    private static int CountDaysLeft(DateTime date) => DateTime.DaysInMonth(date.Year, date.Month) - date.Day;
}
