using System.Runtime.InteropServices;
using Skein.Training;
using Skein.Training.Loop;

namespace Skein.Workloads.Tasks;

/// <summary>
/// Judges a network's epochs by <c>--metric</c>. If the validation rows are also scored, it keeps for each part of a
/// <see cref="CrossFit"/> the outputs of the epoch that the other parts prefer. No further rows need to be held out.
/// </summary>
internal sealed class EpochChoice : IValidationMetric
{
    // The outputs go into every checkpoint. More rows than this hardly favor the epoch that they choose.
    private const int MaxRows = 10_000, MaxOutputs = 1 << 17;

    private readonly Target target;
    private readonly OutputSample sample;
    private readonly double minimumChange;
    private readonly float[] outputs;
    private int[]? parts;

    // For each part, the error of the other parts: the least so far, that of the model that the fit keeps, and the latest.
    private readonly float[] min = Unmeasured(), ofKept = Unmeasured(), latest = Unmeasured();

    // A metric of ranks may prefer epochs whose probabilities differ greatly, and could not be pooled. Their logits are therefore stored
    // in standard units, and get the mean and the deviation of each class's logit under the kept model. Empty for any other metric.
    private readonly float[] keptMoments, latestMoments;

    private EpochChoice(TrainingData data, CrossFit? crossFit)
    {
        int rows = data.Validation!.Data.Count;
        (target, sample, minimumChange) = (data.Target!, new(data.Target!, rows), data.Validation.MinimumChange);
        parts = crossFit is null ? null : [.. Enumerable.Range(0, rows).Select(row => crossFit.PartOf(row))];
        outputs = new float[parts is null ? 0 : rows * target.Width];
        bool isOfRanks = target is { Metric: "auc" or "average_precision" } or { OptimizesDecisions: true, Threshold: null };
        keptMoments = new float[isOfRanks ? 2 * target.Width : 0];
        latestMoments = [.. keptMoments];
    }

    public bool IsCrossFitted => parts is not null;

    public byte[]? State
    {
        get => IsCrossFitted ? [.. MemoryMarshal.AsBytes<float>([.. Saved.SelectMany(static part => part)])] : null;
        set
        {
            ReadOnlySpan<float> saved = MemoryMarshal.Cast<byte, float>(value.AsSpan());
            if (saved.Length != Saved.Sum(static part => part.Length))
            {
                // Without the outputs of the earlier epochs, the later ones would stand in for a better model that the fit has kept.
                parts = null;
                return;
            }

            foreach (float[] part in Saved)
            {
                saved[..part.Length].CopyTo(part);
                saved = saved[part.Length..];
            }
        }
    }

    private float[][] Saved => [min, ofKept, keptMoments, outputs];

    /// <summary>Returns the judge for one trainer that keeps its best epoch; null if the validation loss is all that it needs.</summary>
    public static EpochChoice? For(TaskData data)
    {
        if (data is not { Options.Data.Length: > 0, Splits: { Target: { } target, Validation.Data: var rows } splits })
        {
            return null;
        }

        bool crossFits = data is { TestsOnValidation: true, Task.Traits.Metrics: [] }
            && (rows.RowPartition is null || splits.CrossFitsDividedRows) && rows.Count <= Math.Min(MaxRows, MaxOutputs / target.Width);
        RowKeys? keys = crossFits ? splits.Split?.Of(RowRole.Test) : null;
        if (rows.RowPartition is not null) keys = keys?.Gathered();
        if (crossFits && keys?.IsLarge != true) return new(splits, new(keys?.Blocks(), ReadingGroup.Alone));
        return target.Metric is null ? null : new(splits, null);
    }

    public void Begin() => Array.Clear(sample.Values);

    public void Add(ReadOnlySpan<long> samples, Tensor outputs, Tensor labels) => sample.Set(samples, outputs, labels);

    public double? Compute(Strategy strategy)
    {
        strategy.Sum(sample.Values);
        double[] current = IsCrossFitted && latestMoments.Length > 0 ? Standardize(sample.Values[..outputs.Length]) : sample.Values;
        for (int part = 0, width = target.Width; parts is not null && part < CrossFit.Parts; part++)
        {
            latest[part] = (float)sample.Error(row => parts[row] != part);
            if (!(latest[part] < min[part])) continue;
            min[part] = latest[part];
            for (int at = 0; at < outputs.Length; at++)
            {
                if (parts[at / width] == part) outputs[at] = (float)current[at];
            }
        }

        return target.Metric is null ? null : sample.Error();
    }

    public void RecordBest()
    {
        latest.CopyTo(ofKept, 0);
        latestMoments.CopyTo(keptMoments, 0);
    }

    /// <summary>Replaces the kept model's predictions in place, in each part for which the others prefer another epoch.</summary>
    public ScoredBatch Replace(ScoredBatch batch)
    {
        foreach ((int at, long row) in batch.Rows.Index())
        {
            if (!(ofKept[parts![row]] > min[parts[row]] + minimumChange)) continue;
            Span<float> predictions = batch.Predictions.AsSpan(at * target.Width, target.Width);
            outputs.AsSpan((int)row * target.Width, target.Width).CopyTo(predictions);
            for (int k = 0; 2 * k < keptMoments.Length; k++)
            {
                predictions[k] = keptMoments[2 * k] + (predictions[k] * keptMoments[(2 * k) + 1]);
            }

            target.Decode(predictions);
        }

        return batch;
    }

    private double[] Standardize(double[] logits)
    {
        // The softmax ignores the mean of a row.
        double[] shifts = [.. logits.Chunk(target.Width).Select(static row => row.Average())];
        for (int k = 0, width = target.Width; k < width; k++)
        {
            double[] own = [.. shifts.Select((shift, row) => logits[(row * width) + k] - shift)];
            double mean = own.Average(), deviation = Math.Sqrt(own.Average(logit => Math.Pow(logit - mean, 2)));
            (latestMoments[2 * k], latestMoments[(2 * k) + 1]) = ((float)mean, (float)deviation);
            for (int row = 0; row < own.Length; row++) logits[(row * width) + k] = deviation > 0 ? (own[row] - mean) / deviation : 0;
        }

        return logits;
    }

    private static float[] Unmeasured() => [.. Enumerable.Repeat(float.PositiveInfinity, CrossFit.Parts)];
}
