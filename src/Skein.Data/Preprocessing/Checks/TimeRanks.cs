namespace Skein.Data.Preprocessing.Checks;

/// <summary>Estimates how many rows of a table precede a time, by interpolating between sampled times.</summary>
internal sealed class TimeRanks
{
    private readonly List<double> times = [];
    private readonly List<long> earlierRows = [];

    public TimeRanks(double[] sampled, long[] weights)
    {
        foreach (int row in CellKeys.Order(sampled).Where(row => double.IsFinite(sampled[row])))
        {
            if (times is [] || times[^1] != sampled[row])
            {
                times.Add(sampled[row]);
                earlierRows.Add(Rows);
            }

            Rows += weights[row];
        }
    }

    /// <summary>The number of rows that have a time.</summary>
    public long Rows { get; }

    /// <summary>Numbers the periods of about so many rows each. Returns NaN for a time outside the sampled range.</summary>
    public double FindPeriod(double time, long periodRows)
    {
        int found = times.BinarySearch(time);
        if (found >= 0) return earlierRows[found] / periodRows;
        int next = ~found;
        if (next == 0 || next == times.Count) return double.NaN;
        double fraction = (time - times[next - 1]) / (times[next] - times[next - 1]);
        return Math.Floor(double.Lerp(earlierRows[next - 1], earlierRows[next], fraction) / periodRows);
    }
}
