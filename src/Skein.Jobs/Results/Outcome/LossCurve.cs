namespace Skein.Jobs.Results.Outcome;

/// <summary>The shape of a fit's training loss. It compares quantiles of many steps, because batches differ by any factor.</summary>
internal sealed class LossCurve
{
    private const int FewestStepsPerWindow = 10, MaxWindows = 20;

    // A healthy loss may overshoot its first value in the first steps, but not by these factors.
    private const double Explosion = 2, EarlyExplosion = 10;

    // A loss has relapsed if it has risen by this share of its scale.
    private const double Relapse = 0.25;

    // A loss is still falling if its last third is below the third before by this share, or if a slower fall is steady and significant.
    private const double MinFall = 0.02, MinStandardErrors = 2.5;

    private readonly double[] losses;
    private readonly double scale;

    /// <param name="history">The loss of each step.</param>
    /// <param name="guessingLoss">The loss of guessing, if it is known.</param>
    public LossCurve(IEnumerable<float> history, double? guessingLoss)
    {
        // A step in which nothing had a weight has the loss 0.
        losses = [.. history.Where(static loss => loss != 0).Select(static loss => float.IsFinite(loss) ? loss : double.PositiveInfinity)];
        scale = Math.Max(1, guessingLoss ?? Math.Abs(losses.FirstOrDefault()));
    }

    public bool IsStillFalling
    {
        get
        {
            int third = losses.Length / 3;
            if (third == 0) return true;
            double first = losses[..third].Average();
            double middle = losses[third..^third].Average();
            double last = losses[^third..].Average();
            double variance = losses[^third..].Average(loss => Math.Pow(loss - last, 2));
            bool hasFallen = first - last > MinStandardErrors * Math.Sqrt(2 * variance / third);
            bool keepsItsPace = middle - last > (first - middle) / 3;
            return last < (1 - MinFall) * middle || (hasFallen && keepsItsPace);
        }
    }

    /// <summary>Whether the loss was far above its first value in any step.</summary>
    public bool HasSpiked => losses.Length > 0 && losses.Max() > losses[0] + (EarlyExplosion * scale);

    /// <summary>Returns an earlier level of the loss and the last one, if that is far higher; otherwise null.</summary>
    public (double From, double To)? FindRise()
    {
        if (losses.Length < 2) return null;
        int width = Math.Max(FewestStepsPerWindow, losses.Length / MaxWindows);
        bool isEarly = losses.Length < 2 * width;
        double[] last = losses[^Math.Min(width, losses.Length / 2)..];
        double low = Quantile(last, 0.25);
        if (low > losses[0] + ((isEarly ? EarlyExplosion : Explosion) * scale)) return (losses[0], Quantile(last, 0.5));
        if (isEarly) return null;

        double[] best = losses.Chunk(width).SkipLast(1).MinBy(static window => Quantile(window, 0.75))!;
        return low > Quantile(best, 0.75) + (Relapse * scale) ? (Quantile(best, 0.5), Quantile(last, 0.5)) : null;
    }

    private static double Quantile(double[] values, double share) => values.Order().ElementAt((int)(share * values.Length));
}
