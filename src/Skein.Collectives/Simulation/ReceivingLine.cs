namespace Skein.Collectives.Simulation;

/// <summary>
/// The times at which a simulated host's link is busy receiving. A rank books all messages of an all-to-all at once, far ahead, so a
/// message that is sent later may arrive in the gaps before them. Not thread-safe.
/// </summary>
internal sealed class ReceivingLine
{
    // In order, and without overlaps.
    private readonly List<(double Start, double End)> busy = [];

    /// <summary>Books the first free seconds from a time on, and returns when they end.</summary>
    public double Book(double earliest, double seconds)
    {
        int first = busy.Count;
        while (first > 0 && busy[first - 1].End >= earliest) first--;

        double start = earliest;
        double end = earliest + seconds;
        int last = first;
        for (; last < busy.Count && busy[last].Start < end; last++)
        {
            start = Math.Min(start, busy[last].Start);
            end += busy[last].End - Math.Max(earliest, busy[last].Start);
        }

        busy.RemoveRange(first, last - first);
        busy.Insert(first, (start, end));
        return end;
    }
}
