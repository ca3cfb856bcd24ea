namespace Skein.Workloads.Tasks;

/// <summary>Keeps this rank's predictions from a model's calibration, so that scoring the same rows needs no second pass.</summary>
internal sealed class KeptPredictions
{
    private Pass? kept;

    /// <summary>Predicts some rows with all of the scorer's ranks, and keeps the result.</summary>
    public ScoredBatch[] Predict(BatchScorer scorer, Dataset<(Tensor Features, Tensor Labels)> rows, Target target)
    {
        ScoredBatch[] batches = [.. scorer.Predict(rows, target)];
        kept = new(rows, batches, scorer.Loss);
        return batches;
    }

    /// <summary>Returns the kept pass if it is of these rows; otherwise null. Only once, as the caller may change its batches.</summary>
    public Pass? Take(Dataset<(Tensor Features, Tensor Labels)> rows)
    {
        if (kept?.Rows != rows) return null;
        Pass taken = kept;
        kept = null;
        return taken;
    }

    /// <summary>This rank's batches of some rows, and the <see cref="BatchScorer.Loss"/> of all.</summary>
    internal sealed record Pass(Dataset<(Tensor Features, Tensor Labels)> Rows, ScoredBatch[] Batches, double? Loss);
}
