using Skein.Training.Data;

namespace Skein.Training.Loop.Balancing;

/// <summary>
/// Proposes a partition of the global batch into local batches from the ranks' measured speeds, and predicts the time that it would save.
/// </summary>
/// <remarks>
/// The speeds come from a <em>window</em> of recent steps, which has three consecutive <em>parts</em>. Only a gain in every part counts, so
/// that a temporary slowdown changes nothing.
/// <para>
/// The prediction assumes that a rank's time is proportional to its local batch size. A step also has a fixed cost, so each proposal moves
/// too few samples rather than too many, and later reviews close the gap.
/// </para>
/// </remarks>
/// <param name="summaries">
/// For each rank, its seconds per sample in each part of the <see cref="SpeedWindow"/>, followed by its seconds per step.
/// </param>
internal sealed class SpeedReview(double[][] summaries)
{
    // The equal partition is preferred unless it is slower than the best partition by more than this factor.
    private const double MaxEqualSlowdown = 1.03;

    // The relative difference in speed that equal machines may show in one window.
    private const double Noise = 0.15;

    /// <summary>The slowest rank's median step time, including communication.</summary>
    public double StepSeconds { get; } = summaries.Max(static summary => summary[SpeedWindow.Parts]);

    /// <summary>Returns the best partition for the ranks' mean speeds, or <paramref name="equal"/> if that is nearly as fast.</summary>
    public BatchPartition Propose(BatchPartition equal)
    {
        double[] secondsPerSample = Array.ConvertAll(summaries, static summary => summary.Take(SpeedWindow.Parts).Average());
        BatchPartition best = equal.FitTo(RemoveNoise(secondsPerSample), equal.Total);
        return equal.PredictTime(secondsPerSample) <= MaxEqualSlowdown * best.PredictTime(secondsPerSample) ? equal : best;
    }

    /// <summary>
    /// Returns the fraction of the step time that the proposed partition would have saved, as the minimum over the parts of the window.
    /// </summary>
    public double PredictGain(BatchPartition current, BatchPartition proposed)
    {
        double saved = double.PositiveInfinity;
        for (int part = 0; part < SpeedWindow.Parts; part++)
        {
            double[] secondsPerSample = Array.ConvertAll(summaries, summary => summary[part]);
            saved = Math.Min(saved, current.PredictTime(secondsPerSample) - proposed.PredictTime(secondsPerSample));
        }

        return saved / StepSeconds;
    }

    // A change that relieves the slowest rank must not also shift samples among ranks of about the same speed.
    private static double[] RemoveNoise(double[] secondsPerSample)
    {
        double median = secondsPerSample.Order().ElementAt((secondsPerSample.Length - 1) / 2);
        double slowest = secondsPerSample.Max();
        return Array.ConvertAll(secondsPerSample, cost => cost < slowest && Math.Abs(cost - median) <= Noise * median ? median : cost);
    }
}
