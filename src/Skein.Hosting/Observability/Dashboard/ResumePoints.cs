namespace Skein.Hosting.Observability.Dashboard;

/// <summary>
/// The places in a metrics file where the run resumed from an earlier step, which abandons the later steps before that place. One thread
/// may add while others read.
/// </summary>
internal sealed class ResumePoints
{
    // Offsets and steps both increase: a resume from an even earlier step replaces the resumes before it.
    private volatile (long Offset, long Step)[] points = [];

    /// <summary>Notes that the line at <paramref name="offset"/> repeats the run from <paramref name="step"/>.</summary>
    /// <returns>False if that was known already.</returns>
    public bool Add(long offset, long step)
    {
        if (points is [.., var latest] && latest.Offset >= offset) return false;
        points = [.. points.Where(point => point.Step < step), (offset, step)];
        return true;
    }

    /// <summary>Returns the last step that the line at <paramref name="offset"/> may contribute.</summary>
    public long LastKeptStep(long offset)
    {
        (long Offset, long Step)[] known = points;
        int next = ~Array.BinarySearch(known, (offset, long.MaxValue));
        return (uint)next < known.Length ? known[next].Step - 1 : long.MaxValue;
    }
}
