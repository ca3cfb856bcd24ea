using Skein.Collectives;

namespace Skein.Training;

/// <summary>Adds up the times of this rank's steps between two reviews of a <see cref="SyncChooser"/>. Not thread-safe.</summary>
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

    /// <summary>Returns the mean times of a step, the same on all ranks, and empties the window. It needs two steps. Collective.</summary>
    /// <returns>The slowest rank's computation, and the shortest wait: any longer one was for another rank, not for the network.</returns>
    public (double Compute, double Wait) AllReduceAndReset(ProcessGroup group)
    {
        // The slowest step is left out, because one pause of a host says nothing about the next steps.
        Span<double> values = stackalloc double[2];
        values[0] = (totalComputeSeconds - maxComputeSeconds) / (Steps - 1);
        values[1] = -totalWaitSeconds / Steps;
        group.AllReduce(values, ReduceOperation.Max);
        Steps = 0;
        totalComputeSeconds = totalWaitSeconds = maxComputeSeconds = 0;
        return (values[0], -values[1]);
    }
}
