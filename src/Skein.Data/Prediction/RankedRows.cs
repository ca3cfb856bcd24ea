namespace Skein.Data.Prediction;

/// <summary>The evaluated rows by their probability of one class, which has rows both in it and outside it.</summary>
internal sealed class RankedRows
{
    private const int Groups = 10;

    private static readonly float[] Round = [0.1f, 0.2f, 0.3f, 0.4f, 0.5f, 0.6f, 0.7f, 0.8f, 0.9f];
    private static readonly float[] Small = [0.001f, 0.002f, 0.005f, 0.01f, 0.02f, 0.05f];

    // From the highest probability to the lowest; Own counts the rows of the class.
    private readonly List<(float Probability, long Rows, long Own)> ties = [];
    private readonly long all, own;

    public RankedRows(Evaluation evaluation, int label)
    {
        all = evaluation.Rows;
        own = Enumerable.Range(0, evaluation.Target.Width).Sum(predicted => evaluation.Confusion(label, predicted));
        (long Rows, long Own) above = (0, 0);
        foreach (CurvePoint point in evaluation.Points(label))
        {
            long found = (long)Math.Round(point.Recall * own), rows = found + (long)Math.Round(point.FalsePositiveRate * (all - own));
            ties.Add((point.Threshold, rows - above.Rows, found - above.Own));
            above = (rows, found);
        }
    }

    /// <summary>Returns the results of the chosen threshold and of round ones, which reach down to half the share of the class.</summary>
    public ThresholdResult[] Thresholds(float chosen) =>
        [.. Small.Where(threshold => threshold >= 0.5 * own / all).Concat(Round).Union([chosen]).Order().Select(ResultOf)];

    /// <summary>Returns groups of equal size rather than width, because a rare class has few high probabilities.</summary>
    public CalibrationGroup[] Calibration()
    {
        var groups = new (long Rows, double Expected, long Own)[Groups];
        long above = 0;
        foreach ((float probability, long rows, long members) in ties)
        {
            ref (long Rows, double Expected, long Own) group = ref groups[Groups - 1 - (above * Groups / all)];
            group = (group.Rows + rows, group.Expected + ((double)probability * rows), group.Own + members);
            above += rows;
        }

        return
        [
            .. groups.Where(static group => group.Rows > 0)
                .Select(static group => new CalibrationGroup(group.Rows, group.Expected / group.Rows, (double)group.Own / group.Rows)),
        ];
    }

    private ThresholdResult ResultOf(float threshold)
    {
        (long rows, long found) = ties.TakeWhile(tie => tie.Probability >= threshold)
            .Aggregate((Rows: 0L, Own: 0L), static (sum, tie) => (sum.Rows + tie.Rows, sum.Own + tie.Own));
        return new(threshold, rows, rows > 0 ? (double)found / rows : null, (double)found / own, 2.0 * found / (rows + own));
    }
}
