namespace Skein.Training;

/// <summary>
/// One rank's step times since the last review of the batch shares. The window has consecutive parts, each with its own median, so that a
/// lasting difference in speed can be told from a passing one.
/// </summary>
internal sealed class SpeedWindow
{
    public const int Parts = 3;

    /// <summary>Five steps a part, whose median ignores two slow ones, such as the first steps of a fit.</summary>
    public const int MinSteps = 5 * Parts;

    // A longer window keeps evenly spaced steps.
    private const int MaxStoredSteps = 101 * Parts;

    // One tick of the clock. A cost of zero would give a rank the whole batch.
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

    /// <summary>Returns the median seconds of computation for one sample in each part, and then those of a step with its waits.</summary>
    public double[] Summarize()
    {
        var summary = new double[Parts + 1];
        for (int part = 0; part < Parts; part++) summary[part] = FindMedian(secondsPerSample[(StoredSteps * part / Parts)..(StoredSteps * (part + 1) / Parts)]);
        summary[Parts] = FindMedian(stepSeconds[..StoredSteps]);
        return summary;
    }

    private static double FindMedian(double[] values)
    {
        Array.Sort(values);
        return values[values.Length / 2];
    }
}
