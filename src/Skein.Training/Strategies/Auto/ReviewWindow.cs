using Skein.Collectives;

namespace Skein.Training;

/// <summary>Adds up the times of this rank's steps between two reviews of a <see cref="SyncChooser"/>. Not thread-safe.</summary>
internal sealed class ReviewWindow
{
    private double computing;
    private double waiting;
    private double slowest;

    public int Steps { get; private set; }

    public void Add(double computeSeconds, double waitSeconds)
    {
        Steps++;
        computing += computeSeconds;
        waiting += waitSeconds;
        slowest = Math.Max(slowest, computeSeconds);
    }

    /// <summary>Returns the mean times of a step, the same on all ranks, and empties the window. It needs two steps. Collective.</summary>
    /// <returns>The slowest rank's computation, and the shortest wait: any longer one was for another rank, not for the network.</returns>
    public (double Compute, double Wait) AllReduceAndReset(ProcessGroup group)
    {
        // The slowest step is left out, because one pause of a host says nothing about the next steps.
        Span<double> values = stackalloc double[2];
        values[0] = (computing - slowest) / (Steps - 1);
        values[1] = -waiting / Steps;
        group.AllReduce(values, ReduceOperation.Max);
        Steps = 0;
        computing = waiting = slowest = 0;
        return (values[0], -values[1]);
    }
}
