namespace Skein.Training.Loop.Balancing;

/// <summary>
/// One rank's recent step times, from which <see cref="BatchBalancer"/> chooses the local batch sizes. The window has consecutive parts,
/// each with a separate median, which distinguishes a lasting difference in speed from a temporary slowdown.
/// </summary>
internal sealed class SpeedWindow
{
    public const int Parts = 3;

    /// <summary>Five steps for each part, so that the median ignores two slow steps, such as the first steps of a fit.</summary>
    public const int MinSteps = 5 * Parts;

    // A longer window stores only this many evenly spaced steps.
    private const int MaxStoredSteps = 101 * Parts;

    // One tick of the clock. A time of zero would give a rank the entire batch.
    private const double MinSeconds = 1e-7;

    private readonly double[] secondsPerSample = new double[MaxStoredSteps];
    private readonly double[] stepSeconds = new double[MaxStoredSteps];
    private long added;

    /// <summary>The number of steps that fill the window.</summary>
    public long Length { get; private set; } = MinSteps;

    public bool IsFull => added >= Length;

    private int StoredSteps => (int)Math.Min(Length, MaxStoredSteps);

    public void Restart(long length)
    {
        Length = Math.Max(MinSteps, length);
        added = 0;
    }

    public void Add(BusyTime times, int localSamples)
    {
        if (IsFull) return;
        long slot = added++ * StoredSteps / Length;
        secondsPerSample[slot] = Math.Max(MinSeconds, times.Busy) / Math.Max(1, localSamples);
        stepSeconds[slot] = times.Total;
    }

    /// <summary>
    /// Returns the median compute seconds per sample for each part, followed by the median seconds per step including waits.
    /// </summary>
    public double[] Summarize()
    {
        var summary = new double[Parts + 1];
        for (int part = 0; part < Parts; part++)
        {
            Range slots = (StoredSteps * part / Parts)..(StoredSteps * (part + 1) / Parts);
            summary[part] = FindMedian(secondsPerSample[slots]);
        }

        summary[Parts] = FindMedian(stepSeconds[..StoredSteps]);
        return summary;
    }

    private static double FindMedian(double[] values)
    {
        Array.Sort(values);
        return values[values.Length / 2];
    }
}
