namespace Skein.Data.Prediction;

/// <summary>A model's predictions for some held-out rows.</summary>
/// <param name="Rows">Their indices among all held-out rows.</param>
/// <param name="Predictions">For each row, the probability of every class, or the predicted number.</param>
/// <param name="Truth">Each row's class or number.</param>
/// <param name="Weights">Each row's weight; null if they are equal.</param>
internal sealed record ScoredBatch(long[] Rows, float[] Predictions, double[] Truth, double[]? Weights)
{
    /// <summary>The predicted classes; null if the target's threshold decides them.</summary>
    public int[]? Decisions { get; init; }

    /// <summary>Returns the merged evaluation of all ranks' batches. Collective.</summary>
    public static Evaluation Evaluate(
        IEnumerable<ScoredBatch> batches, Target target, ReadingGroup peers, MetricIntervals? intervals = null)
    {
        var evaluation = new Evaluation(target) { Intervals = intervals };
        foreach (ScoredBatch batch in batches)
        {
            evaluation.Add(batch.Predictions, batch.Truth, batch.Weights, batch.Decisions);
            intervals?.Add(batch.Rows, batch.Predictions, batch.Truth, batch.Weights, batch.Decisions);
        }

        evaluation.Merge(peers);
        return evaluation;
    }
}
