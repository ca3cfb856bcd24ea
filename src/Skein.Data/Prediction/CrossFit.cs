using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction;

/// <summary>
/// Divides held-out rows into five parts, so that each is scored with a choice that only the other four have made. A choice scored on the
/// rows that made it looks better than it is on new ones.
/// </summary>
/// <remarks>
/// Without test data, the held-out rows choose a network's epoch and the threshold, so these two choices are cross-fitted. The saved
/// model's choices use all held-out rows. On those rows, <c>skein evaluate</c>, <c>skein export</c>, <c>test_loss</c> and the report's
/// table of thresholds can therefore look better than the summary. Trees stop early, and a blend chooses its weights, on training rows.
/// </remarks>
/// <param name="blocks">The <see cref="RowKeys.Blocks"/> of this rank's rows, which keep dependent rows in one part; or null.</param>
/// <param name="owners">The ranks that each have consecutive rows. All of them construct it.</param>
internal sealed class CrossFit(byte[]? blocks, ReadingGroup owners)
{
    public const int Parts = 5;

    private const int CurveCapacity = 1 << 14;

    private readonly bool hasBlocks = owners.Concat((blocks ?? []).Select(static block => block % Parts).Distinct().ToArray())
        .Distinct().Count() > 1;
    private readonly long firstRow = owners.Starts(blocks?.Length ?? 0)[owners.Rank];

    public int PartOf(long row) => hasBlocks ? blocks![row - firstRow] % Parts : (int)(ValidationSplit.Mix((ulong)row) % Parts);

    /// <summary>Returns the batches, with each row decided by the best threshold of the other parts. Collective.</summary>
    public IEnumerable<ScoredBatch> Decide(ScoredBatch[] batches, Target target, ReadingGroup peers)
    {
        Target[] targets = [.. Enumerable.Range(0, Parts).Select(part => target with { Threshold = ThresholdWithout(part) })];
        return batches.Select(batch => batch with
        {
            Decisions = [.. batch.Rows.Select((row, at) => targets[PartOf(row)].Decide(batch.Predictions.AsSpan(2 * at, 2)))],
        });

        float? ThresholdWithout(int part)
        {
            (var curve, int positive) = (new ScoreCurve(CurveCapacity), target.PositiveClass);
            foreach ((long[] rows, float[] predictions, double[] truth, double[]? weights) in batches)
            {
                for (int at = 0; at < rows.Length; at++)
                {
                    if (PartOf(rows[at]) != part) curve.Add(predictions[(2 * at) + positive], truth[at] == positive, weights?[at] ?? 1);
                }
            }

            if (peers.Size > 1) curve.Merge(peers);
            return curve.IsDefined ? curve.BestThreshold(target.Metric == "accuracy").Threshold : null;
        }
    }
}
