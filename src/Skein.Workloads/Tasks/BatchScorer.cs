namespace Skein.Workloads.Tasks;

/// <summary>Runs a classifier or a regression model, in evaluation mode, on this rank's share of some rows.</summary>
/// <param name="model">The model.</param>
/// <param name="peers">The ranks that divide the rows.</param>
/// <param name="loss">The mean loss of a batch, for a model that no trainer evaluates; otherwise null.</param>
internal sealed class BatchScorer(nn.Module<Tensor, Tensor> model, ReadingGroup peers, Func<Tensor, Tensor, Tensor>? loss = null)
{
    // Trees, also those of a blend, are faster on many rows at once.
    public const int NetworkBatch = 256, LearnerBatch = 4096;

    // Small batches give every rank a share of a few hundred samples, and bound the activations of long texts.
    public const int CostlyBatch = 32;

    public int BatchSize { get; init; } = loss is null ? NetworkBatch : LearnerBatch;

    /// <inheritdoc cref="ScoreContext.MicroBatch"/>
    public int? MicroBatch { get; init; }

    /// <summary>The mean loss of the last rows, over all ranks.</summary>
    public double? Loss { get; private set; }

    /// <summary>Returns this rank's batches. Those of undivided rows are the same on any number of ranks, so rounding is too.</summary>
    public static IEnumerable<long[]> Share(Dataset<(Tensor Features, Tensor Labels)> rows, ReadingGroup peers, int size = NetworkBatch)
    {
        int[]? order =
            rows is InMemoryDataset { Lengths: { } lengths } ? [.. Enumerable.Range(0, rows.Count).OrderBy(i => lengths[i])] : null;
        (int first, int count) = rows.Owned;
        int[] starts = [.. Enumerable.Range(0, (int)((count + size - 1L) / size)).Select(batch => batch * size)];
        return (rows.RowPartition is null ? peers.ShareOf(starts) : starts).Select(start =>
            Enumerable.Range(first + start, Math.Min(size, count - start)).Select(i => (long)(order?[i] ?? i)).ToArray());
    }

    /// <summary>Predicts this rank's batches as they are enumerated. All ranks must enumerate to the end.</summary>
    public IEnumerable<ScoredBatch> Predict(Dataset<(Tensor Features, Tensor Labels)> rows, Target target)
    {
        List<(double Sum, double Weight)> losses = [];
        foreach (long[] samples in Share(rows, peers, BatchSize)) yield return Run(samples);
        if (loss is null) yield break;
        (double Sum, double Weight)[] all = peers.Concat(losses.ToArray());
        Loss = all.Sum(static batch => batch.Sum) / all.Sum(static batch => batch.Weight);

        ScoredBatch Run(long[] samples)
        {
            using var noGradient = no_grad();
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = rows.Gather(samples, CPU);
            Tensor outputs = ModelScoring.Run(model, features, MicroBatch).to(float32, CPU);
            (double[] truth, double[]? weights) = RowLabels.Read(labels, target);
            double weight = weights?.Sum() ?? samples.Length;
            if (loss is not null) losses.Add(((double)loss(Calibrate(outputs, target), labels).item<float>() * samples.Length, weight));
            return new(samples, ModelScoring.Decode(outputs, target), truth, weights);
        }
    }

    /// <summary>Returns the merged evaluation of rows whose labels are scaled as the target says.</summary>
    public Evaluation Evaluate(Dataset<(Tensor Features, Tensor Labels)> rows, Target target, MetricIntervals? intervals = null) =>
        ScoredBatch.Evaluate(Predict(rows, target), target, peers, intervals);

    private static Tensor Calibrate(Tensor outputs, Target target)
    {
        if (target.Calibration is not { } calibration) return outputs;
        float[] intercepts = [0, 0];
        intercepts[target.PositiveClass] = calibration.Intercept;
        return (outputs * calibration.Scale) + tensor(intercepts);
    }
}
