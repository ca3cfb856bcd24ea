namespace Skein.Data.Preprocessing.Checks;

/// <summary>Judges from a column's values whether it holds the times of the rows.</summary>
/// <remarks>
/// A time is a date, a period, a number like 20240131, or a Unix time. A count from 0 is a time if it rises through the table, or evenly
/// covers over 366 repeated integers. Row numbers do not count, nor do unordered dates that span 20 years, as dates of birth do.
/// </remarks>
/// <param name="column">The column.</param>
/// <param name="rows">The number of rows in which it has a value.</param>
/// <param name="isNumbering">Whether it has repeated values that could name something, such as days.</param>
internal sealed class TimeSigns(ColumnProfile column, long rows, bool isNumbering)
{
    // Periods are numbered like 202403, and the hash of any other text is far larger.
    private const double LastPeriod = 999_999;

    private const double YearSeconds = 365.25 * 24 * 3600;

    // A number with fewer values is a day of the month or a week of the year.
    private const int FewestSteps = 61;

    // Percentages, bytes, angles and days of the year can be spread evenly too.
    private const int LongestScale = 366;

    // Months, days, hours, minutes and seconds written as 20240131…, then Unix seconds and milliseconds from 1990 to 2039.
    private static readonly (double First, double Last, double Year)[] Notations =
    [
        (1950e2, 2050e2, 1e2), (1950e4, 2050e4, 1e4), (1950e6, 2050e6, 1e6), (1950e8, 2050e8, 1e8), (1950e10, 2050e10, 1e10),
        (6.3e8, 2.2e9, YearSeconds), (6.3e11, 2.2e12, 1000 * YearSeconds),
    ];

    /// <summary>Whether it has dates, or numbers that may be dates.</summary>
    public bool IsDated => YearLength > 0;

    /// <summary>Whether its range suits the time since a start. A row number does not count: a table may be sorted by anything.</summary>
    public bool MayBeElapsed
    {
        get
        {
            if (column is not { Min: >= 0 and var first, Max: >= FewestSteps and var last, Distinct: >= FewestSteps }) return false;
            bool namesRows = column.Type == ColumnType.Identifier || (column.IsInteger && last - first + 1 == rows);
            bool startsAtZero = first <= Math.Max(1, last / 100);
            bool isCentered = column.Mean / last is > 0.3 and < 0.7;
            return startsAtZero && isCentered && !namesRows;
        }
    }

    // In the column's unit; 0 if it has no dates.
    private double YearLength => column.Type == ColumnType.DateTime
        ? YearSeconds
        : Array.Find(Notations, range => column.Min >= range.First && column.Max < range.Last).Year;

    /// <summary>Returns whether the column counts as a time, given its sampled keys in the order of the rows.</summary>
    public bool IsConfirmedBy(double[] keys)
    {
        if (!IsDated && column.Min is null) return Array.TrueForAll(keys, static key => key <= LastPeriod);
        double[] sorted = [.. keys.Order()];
        if (IsDated) return !SpansGenerations(sorted) || IsMostlyOrdered(keys);
        if (column.Distinct >= FewestSteps && keys.SequenceEqual(sorted)) return true;
        return isNumbering && MayBeElapsed && column.Max > LongestScale && IsUniform(sorted);
    }

    // Several series may follow each other, in either direction.
    private static bool IsMostlyOrdered(double[] keys)
    {
        int[] moves = [.. keys.Zip(keys.Skip(1), static (previous, next) => Math.Sign(next - previous))];
        return 2 * Math.Abs(moves.Sum()) > moves.Count(static move => move != 0);
    }

    // Measurements crowd around a typical value, whereas time passes evenly.
    private static bool IsUniform(double[] sorted)
    {
        const double Tolerance = 0.06;
        return sorted.Index().All(key => Math.Abs((key.Item / sorted[^1]) - ((double)key.Index / sorted.Length)) < Tolerance);
    }

    // Dates of birth fall on any day of several decades, unlike the months or years of a long panel.
    private bool SpansGenerations(double[] sorted)
    {
        const int FewestYears = 20, MaxPeriods = 2000;
        int tail = sorted.Length / 20;
        double years = (sorted[^(tail + 1)] - sorted[tail]) / YearLength;
        return years >= FewestYears && column.Distinct > Math.Min(MaxPeriods, rows / 10);
    }
}
