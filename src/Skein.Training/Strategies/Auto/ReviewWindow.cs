namespace Skein.Training.Strategies.Auto;

/// <summary>
/// Accumulates this rank's compute and wait times over the steps since <see cref="SyncChooser"/> last reconsidered how the ranks
/// synchronize. Not thread-safe.
/// </summary>
internal sealed class ReviewWindow
{
    private double totalComputeSeconds;
    private double totalWaitSeconds;
    private double maxComputeSeconds;

    public int Steps { get; private set; }

    public void AddStep(double computeSeconds, double waitSeconds)
    {
        Steps++;
        totalComputeSeconds += computeSeconds;
        totalWaitSeconds += waitSeconds;
        maxComputeSeconds = Math.Max(maxComputeSeconds, computeSeconds);
    }

    /// <summary>
    /// Returns the mean seconds of a step, the same on all ranks, and empties the window. It needs at least two steps. Collective.
    /// </summary>
    /// <returns>
    /// The maximum compute time and the minimum wait time over the ranks. Any longer wait was for another rank, not for the network.
    /// </returns>
    public (double Compute, double Wait) AllReduceAndReset(ProcessGroup group)
    {
        // The slowest step is left out, because one pause of a host says nothing about the next steps.
        double meanCompute = (totalComputeSeconds - maxComputeSeconds) / (Steps - 1);
        double meanWait = totalWaitSeconds / Steps;
        // The wait is negated, so that one all-reduce with Max also finds its minimum.
        Span<double> values = [meanCompute, -meanWait];
        group.AllReduce(values, ReduceOperation.Max);
        Steps = 0;
        totalComputeSeconds = totalWaitSeconds = maxComputeSeconds = 0;
        return (Compute: values[0], Wait: -values[1]);
    }
}
