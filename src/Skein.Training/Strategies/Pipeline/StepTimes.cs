namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// Timing statistics of a pipeline: the mean time of each kind of pass in each chunk of layers, and the bubble, which is the fraction of a
/// step that a stage is idle. Each stage measures its own chunks, and an all-reduce in every step combines them. Not thread-safe.
/// </summary>
internal sealed class StepTimes(int chunks)
{
    // The first steps compile code and touch memory for the first time.
    private const int WarmupSteps = 2;

    // The arrays have one entry for each chunk and kind of pass.
    private const int Forward = 0, BackwardInput = 1, BackwardWeight = 2, Kinds = 3;

    private readonly double[] seconds = new double[Kinds * chunks];
    private readonly double[] means = new double[Kinds * chunks];
    private readonly long[] counts = new long[Kinds * chunks];
    private double lastBubble;
    private double sumOfBubbles;
    private long steps;
    private long measuredSteps;

    /// <summary>Returns the number of values that the stages all-reduce: the latest bubble, followed by the mean pass times.</summary>
    public static int StatisticsLength(int chunks) => 1 + (Kinds * chunks);

    /// <summary>The bubble, averaged over the steps and stages; NaN until a step has been measured.</summary>
    public double BubbleFraction => measuredSteps == 0 ? double.NaN : sumOfBubbles / measuredSteps;

    /// <summary>The mean costs of a micro-batch in each chunk, in seconds.</summary>
    public IReadOnlyList<PipelineCosts> Costs => [.. means.Chunk(Kinds)
        .Select(static times => new PipelineCosts(times[Forward], times[BackwardInput], times[BackwardWeight]))];

    /// <summary>Counts one pass through one of this stage's chunks.</summary>
    public void Add(PipelineOperationKind kind, int chunk, TimeSpan computed)
    {
        if (steps < WarmupSteps) return;
        int index = (Kinds * chunk) + kind switch
        {
            PipelineOperationKind.Forward => Forward,
            PipelineOperationKind.BackwardWeight => BackwardWeight,
            _ => BackwardInput,
        };
        seconds[index] += computed.TotalSeconds;
        counts[index]++;
    }

    /// <summary>Records how long this stage was idle in a step of the given duration.</summary>
    public void EndStep(TimeSpan waited, TimeSpan duration)
    {
        steps++;
        lastBubble = waited / duration;
    }

    /// <summary>Writes this stage's contribution to the all-reduce. The bubble is that of the previous step.</summary>
    public void WriteLocalStatistics(Span<double> statistics)
    {
        statistics[0] = lastBubble;
        for (int i = 0; i < seconds.Length; i++) statistics[i + 1] = counts[i] == 0 ? 0 : seconds[i] / counts[i];
    }

    /// <summary>Reads the result of the all-reduce. Only one stage measures each chunk, so the summed pass times are the means.</summary>
    public void ReadSummedStatistics(ReadOnlySpan<double> statistics, int stages)
    {
        if (steps <= WarmupSteps) return;
        sumOfBubbles += statistics[0] / stages;
        measuredSteps++;
        statistics[1..].CopyTo(means);
    }
}
