using Skein.Data.Preprocessing.Encoders;
using Skein.Preprocessing.Series;

namespace Skein.Data.Anomalies;

/// <summary>The inputs of a detector that are not scored, but select the usual level of the others.</summary>
/// <param name="Machine">The columns that name the machine, or null.</param>
/// <param name="Clock">The column that gives the time of week, or null.</param>
internal sealed record DetectorContext(IReadOnlyList<string>? Machine = null, string? Clock = null)
{
    /// <summary>The most combinations of values in the columns that name a machine.</summary>
    public const int MaxCombinations = 1 << 20;

    /// <summary>The shortest span of a clock that shows a daily cycle.</summary>
    public const double FewestDays = 1.5;

    // Seconds, milliseconds, microseconds and nanoseconds.
    private static readonly double[] TicksPerSecond = [1, 1e3, 1e6, 1e9];

    /// <summary>Returns the length of a day in a clock's first raw feature, which counts from the start of a Thursday.</summary>
    public static double DayOf(ColumnEncoder clock) => clock is NumberEncoder number ? InferUnixDay(number.Offset + number.Center) : 1;

    /// <summary>Returns the length of a day in the unit of a Unix time; NaN if the number is not such a time.</summary>
    public static double InferUnixDay(double time) =>
        SeriesTime.Day * TicksPerSecond.FirstOrDefault(ticks => time / ticks is >= 9e8 and < 4e9, double.NaN);

    public bool Includes(string column) => column == Clock || Machine?.Contains(column) == true;
}
