using Skein.Training.Data;

namespace Skein.Training;

/// <summary>The speeds of all ranks over one <see cref="SpeedWindow"/>, and the batch shares that follow from them.</summary>
/// <remarks>
/// The prediction takes a rank's time to be proportional to its samples. A step also has a fixed cost, so each proposal falls short of the
/// best shares rather than overshooting them, and the next reviews close the gap.
/// </remarks>
/// <param name="summaries">Each rank's <see cref="SpeedWindow.Summarize"/>.</param>
internal sealed class SpeedReview(double[][] summaries)
{
    // Equal shares are preferred unless they take this much longer than the best ones.
    private const double MaxEqualSlowdown = 1.03;

    // The fraction by which the times of equal machines may differ in one window.
    private const double Noise = 0.15;

    /// <summary>The median time of a step, with its communication.</summary>
    public double StepSeconds { get; } = summaries.Max(static summary => summary[SpeedWindow.Parts]);

    /// <summary>Returns the shares that suit the ranks' mean speeds.</summary>
    public BatchShares Propose(BatchShares equal)
    {
        double[] secondsPerSample = Array.ConvertAll(summaries, static summary => summary.Take(SpeedWindow.Parts).Average());
        BatchShares best = equal.FitTo(RemoveNoise(secondsPerSample), equal.Total);
        return equal.PredictTime(secondsPerSample) <= MaxEqualSlowdown * best.PredictTime(secondsPerSample) ? equal : best;
    }

    /// <summary>Returns the fraction of a step that a change would have saved in the part of the window where it saves least.</summary>
    public double PredictGain(BatchShares current, BatchShares proposed)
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
