using System.Numerics.Tensors;
using Skein.Data.Preprocessing;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>Fits a <see cref="LogOddsCalibration"/> to noisy histograms of the scores by label, which costs no further privacy.</summary>
/// <remarks>
/// It is a logistic regression on the bins, by Fisher scoring. Each bin is weighted by the share of its residual's variance that comes from
/// its rows and not from the noise, so empty bins hardly count, and exact counts give the usual fit. Negative counts are used as they are,
/// because raising them to 0 would inflate the rare class. Where the bins say little about the scale, a prior keeps it near 1.
/// </remarks>
internal static class CalibrationFit
{
    /// <summary>The scale of a model that ranks no better than chance. Its probabilities then stay near the share of the class.</summary>
    public const float MinScale = 0.05f;

    private const double MaxScale = 10, PriorScale = 1, PriorPrecision = 4;

    // Clipping a whole client's gradient hardly biases the level, so a small shift is probably noise. The prior's tails are heavy, so that
    // it does not hold back the large shift of an undertrained model.
    private const double LevelPrecision = 16, LargeShift = 0.5;

    // Far from the solution, a full step would overshoot.
    private const double MaxLevelStep = 1, MaxScaleStep = 0.5;
    private const int Steps = 100;

    /// <summary>Returns null if no bin stands out from the noise.</summary>
    /// <param name="logOdds">The network's log-odds in the middle of each bin.</param>
    /// <param name="negatives">The noisy counts of the negative class.</param>
    /// <param name="positives">The noisy counts of the positive class.</param>
    /// <param name="deviation">The standard deviation of the noise on each count, above 0.</param>
    /// <param name="clipsClients">Whether the training has clipped whole clients, and not samples.</param>
    public static LogOddsCalibration? Find(
        double[] logOdds, double[] negatives, double[] positives, double deviation, bool clipsClients = false)
    {
        double scale = PriorScale;
        double intercept = 0;
        var information = new double[logOdds.Length];
        var residuals = new double[logOdds.Length];
        for (int step = 0; step < Steps; step++)
        {
            for (int bin = 0; bin < logOdds.Length; bin++) Weigh(bin);

            // Around this center, the level and the scale are uncorrelated, so a limit on the scale does not bias the level.
            double total = information.Sum();
            double center = TensorPrimitives.Dot<double>(information, logOdds) / total;
            double level = (scale * center) + intercept;
            double shift = level - center;
            double precision = clipsClients ? LevelPrecision / (1 + Math.Pow(shift / LargeShift, 2)) : 0;
            level += Math.Clamp((residuals.Sum() - (precision * shift)) / (total + precision), -MaxLevelStep, MaxLevelStep);

            double[] offsets = Array.ConvertAll(logOdds, value => value - center);
            double slope = TensorPrimitives.Dot<double>(residuals, offsets) - (PriorPrecision * (scale - PriorScale));
            double curvature = information.Zip(offsets, static (one, offset) => one * offset * offset).Sum() + PriorPrecision;
            scale = Math.Clamp(scale + Math.Clamp(slope / curvature, -MaxScaleStep, MaxScaleStep), MinScale, MaxScale);
            intercept = level - (scale * center);
        }

        var found = new LogOddsCalibration((float)scale, (float)intercept);
        return found.IsValid ? found : null;

        void Weigh(int bin)
        {
            double probability = 1 / (1 + Math.Exp(-((scale * logOdds[bin]) + intercept)));
            double count = negatives[bin] + positives[bin];
            double rows = Math.Max(0, count - (Math.Sqrt(2) * deviation));
            double ofRows = rows * probability * (1 - probability);
            double ofNoise = deviation * deviation * ((probability * probability) + ((1 - probability) * (1 - probability)));
            double weight = ofRows / (ofRows + ofNoise);
            information[bin] = weight * ofRows;
            residuals[bin] = weight * (positives[bin] - (probability * count));
        }
    }
}
