namespace Skein.Data.Prediction;

/// <summary>The evaluated rows by their probability of one class, which has rows both in it and outside it.</summary>
internal sealed class RankedRows
{
    private const int Groups = 10;

    private static readonly float[] Round = [0.1f, 0.2f, 0.3f, 0.4f, 0.5f, 0.6f, 0.7f, 0.8f, 0.9f];
    private static readonly float[] Small = [0.001f, 0.002f, 0.005f, 0.01f, 0.02f, 0.05f];

    // From the highest probability to the lowest; Own counts the rows of the class. Weights are scaled to a mean of 1.
    private readonly List<(float Probability, double Rows, double Own)> ties = [];
    private readonly double all, own;

    public RankedRows(Evaluation evaluation, int label)
    {
        all = evaluation.Rows;
        own = evaluation.WeightByClass()[label] * (all / evaluation.Weight);
        (double Rows, double Own) above = (0, 0);
        foreach (CurvePoint point in evaluation.Points(label))
        {
            double found = Count(point.Recall * own), rows = found + Count(point.FalsePositiveRate * (all - own));
            ties.Add((point.Threshold, rows - above.Rows, found - above.Own));
            above = (rows, found);
        }

        double Count(double rows) => evaluation.Target.IsWeighted ? rows : Math.Round(rows);
    }

    /// <summary>Returns the results of the chosen threshold and of round ones, which reach down to half the share of the class.</summary>
    public ThresholdResult[] Thresholds(float chosen) =>
        [.. Small.Where(threshold => threshold >= 0.5 * own / all).Concat(Round).Union([chosen]).Order().Select(ResultOf)];

    /// <summary>Returns groups of equal size rather than width, because a rare class has few high probabilities.</summary>
    public CalibrationGroup[] Calibration()
    {
        var groups = new (double Rows, double Expected, double Own)[Groups];
        double above = 0;
        foreach ((float probability, double rows, double members) in ties)
        {
            ref (double Rows, double Expected, double Own) group = ref groups[Math.Max(0, Groups - 1 - (int)(above * Groups / all))];
            group = (group.Rows + rows, group.Expected + (probability * rows), group.Own + members);
            above += rows;
        }

        return
        [
            .. groups.Where(static group => group.Rows > 0)
                .Select(static group => new CalibrationGroup(Whole(group.Rows), group.Expected / group.Rows, group.Own / group.Rows)),
        ];
    }

    private static long Whole(double rows) => (long)Math.Round(rows);

    private ThresholdResult ResultOf(float threshold)
    {
        (double rows, double found) = ties.TakeWhile(tie => tie.Probability >= threshold)
            .Aggregate((Rows: 0.0, Own: 0.0), static (sum, tie) => (sum.Rows + tie.Rows, sum.Own + tie.Own));
        return new(threshold, Whole(rows), rows > 0 ? found / rows : null, found / own, 2.0 * found / (rows + own));
    }
}
