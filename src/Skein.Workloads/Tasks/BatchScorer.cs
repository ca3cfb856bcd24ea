using Skein.Data;
using Skein.Data.Prediction;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>Runs a classifier or a regression model, in evaluation mode, on this rank's share of some rows.</summary>
/// <param name="model">The model.</param>
/// <param name="peers">The ranks that divide the rows.</param>
/// <param name="loss">The mean loss of a batch, for a model that no trainer evaluates; otherwise null.</param>
internal sealed class BatchScorer(nn.Module<Tensor, Tensor> model, ReadingGroup peers, Func<Tensor, Tensor, Tensor>? loss = null)
{
    // Trees, also those of a blend, are faster on many rows at once.
    public const int NetworkBatch = 256, LearnerBatch = 4096;

    public int BatchSize { get; init; } = loss is null ? NetworkBatch : LearnerBatch;

    /// <summary>The mean loss of the last rows, over all ranks.</summary>
    public double? Loss { get; private set; }

    /// <summary>Returns this rank's batches. Those of undivided rows are the same on any number of ranks, so rounding is too.</summary>
    public static IEnumerable<long[]> Share(Dataset<(Tensor Features, Tensor Labels)> rows, ReadingGroup peers, int size = NetworkBatch)
    {
        int[]? order =
            rows is InMemoryDataset { Lengths: { } lengths } ? [.. Enumerable.Range(0, rows.Count).OrderBy(i => lengths[i])] : null;
        (int first, int count) = rows.Owned;
        int[] starts = [.. Enumerable.Range(0, (int)((count + size - 1L) / size)).Select(batch => batch * size)];
        return (rows.Division is null ? peers.ShareOf(starts) : starts).Select(start =>
            Enumerable.Range(first + start, Math.Min(size, count - start)).Select(i => (long)(order?[i] ?? i)).ToArray());
    }

    /// <summary>Passes the indices, predictions and true targets of each batch to <paramref name="add"/>.</summary>
    public void Predict(Dataset<(Tensor Features, Tensor Labels)> rows, Target target, Action<long[], float[], double[]> add)
    {
        using var noGradient = no_grad();
        List<double> losses = [];
        foreach (long[] samples in Share(rows, peers, BatchSize))
        {
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = rows.Gather(samples, CPU);
            Tensor outputs = model.call(features.to(ModelScoring.DeviceOf(model)));
            Tensor truth = target.IsClassification ? labels.to(float64) : (labels.to(float64) * target.Spread) + target.Center;
            if (loss is not null) losses.Add((double)loss(outputs, labels).item<float>() * samples.Length);
            add(samples, ModelScoring.Decode(outputs, target), truth.data<double>().ToArray());
        }

        if (loss is not null) Loss = peers.Concat(losses.ToArray()).Sum() / rows.Count;
    }

    /// <summary>Returns the merged evaluation of rows whose labels are scaled as the target says.</summary>
    public Evaluation Evaluate(Dataset<(Tensor Features, Tensor Labels)> rows, Target target, MetricIntervals? intervals = null)
    {
        var evaluation = new Evaluation(target) { Intervals = intervals };
        Predict(rows, target, (samples, predictions, truth) =>
        {
            evaluation.Add(predictions, truth);
            intervals?.Add(samples, predictions, truth);
        });
        evaluation.Merge(peers);
        return evaluation;
    }
}
