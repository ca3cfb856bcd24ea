namespace Skein.Data.Prediction;

/// <summary>Measures the test rows whose inputs and groups are not in the training data, in the pass that scores all of them.</summary>
/// <remarks>
/// Users should normally rely on this score. The ordinary score is realistic only if future data will contain copies of training samples as
/// often as the test set does.
/// </remarks>
/// <param name="target">The model's target.</param>
/// <param name="seen">The <see cref="RowKeys.Seen"/> of this rank's rows.</param>
/// <param name="firstRow">The index of the first of those rows.</param>
/// <param name="intervals">Has the blocks of all test rows, and no rows yet.</param>
internal sealed class UnseenScore(Target target, bool[] seen, long firstRow, MetricIntervals intervals)
{
    private readonly Evaluation evaluation = new(target) { Intervals = intervals };

    /// <summary>Adds the unseen rows of a batch, and passes the batch on.</summary>
    public ScoredBatch Observe(ScoredBatch batch)
    {
        int[] rows = [.. Enumerable.Range(0, batch.Rows.Length).Where(IsCounted)];
        if (rows is []) return batch;
        int width = batch.Predictions.Length / batch.Rows.Length;
        float[] predictions = [.. rows.SelectMany(row => new ArraySegment<float>(batch.Predictions, row * width, width))];
        evaluation.Add(predictions, Take(batch.Truth)!, Take(batch.Weights), Take(batch.Decisions));
        intervals.Add(Take(batch.Rows)!, predictions, Take(batch.Truth)!, Take(batch.Weights), Take(batch.Decisions));
        return batch;

        // No training row has a label that the model lacks.
        bool IsCounted(int row) => (IsUnknown(row) || !seen[batch.Rows[row] - firstRow]) && batch.Weights?[row] != 0;

        bool IsUnknown(int row) => target.IsClassification && batch.Truth[row] < 0;

        T[]? Take<T>(T[]? all) => all is null ? null : Array.ConvertAll(rows, row => all[row]);
    }

    /// <summary>Returns the score of all ranks; null if no unseen row has any weight. Collective.</summary>
    public TaskScore? Finish(ReadingGroup peers)
    {
        evaluation.Merge(peers);
        return evaluation.Rows == 0 ? null : new(evaluation);
    }
}
