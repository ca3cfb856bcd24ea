namespace Skein.Workloads.Tasks;

/// <summary>Chooses rows from all parts of a data set. A fixed stride could meet only one class, machine or hour.</summary>
internal static class SpreadRows
{
    /// <summary>Returns a random row from each of at most so many equal ranges, the same in every call.</summary>
    public static long[] Choose(long rows, int max)
    {
        var random = new Random(0);
        int count = (int)Math.Min(rows, max);
        return [.. Enumerable.Range(0, count).Select(at => random.NextInt64(at * rows / count, (at + 1) * rows / count))];
    }
}
