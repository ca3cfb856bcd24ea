using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>
/// Judges a network's epochs by <c>--metric</c>. If the validation rows are also scored, it keeps for each part of a
/// <see cref="CrossFit"/> the outputs of the epoch that the other parts prefer. No further rows need to be held out.
/// </summary>
internal sealed class EpochChoice : IValidationJudge
{
    // The outputs go into every checkpoint. More rows than this hardly favor the epoch that they choose.
    private const int MostRows = 10_000, MostOutputs = 1 << 17;

    private readonly Target target;
    private readonly OutputSample sample;
    private readonly double minimumChange;
    private readonly int[]? parts;
    private readonly float[] outputs;

    // For each part, the error of the other parts: the least so far, that of the model that the fit keeps, and the latest.
    private readonly float[] least = Unmeasured(), ofKept = Unmeasured(), latest = Unmeasured();

    private EpochChoice(TrainingData data, CrossFit? crossFit)
    {
        int rows = data.Validation!.Data.Count;
        (target, sample, minimumChange) = (data.Target!, new(data.Target!, rows), data.Validation.MinimumChange);
        parts = crossFit is null ? null : [.. Enumerable.Range(0, rows).Select(row => crossFit.PartOf(row))];
        outputs = new float[parts is null ? 0 : rows * target.Width];
    }

    public bool IsCrossFitted => parts is not null;

    public byte[]? State
    {
        get => IsCrossFitted ? [.. MemoryMarshal.AsBytes<float>([.. least, .. ofKept, .. outputs])] : null;
        set
        {
            ReadOnlySpan<float> saved = MemoryMarshal.Cast<byte, float>(value.AsSpan());
            if (saved.Length != (2 * CrossFit.Parts) + outputs.Length) return;
            saved[..CrossFit.Parts].CopyTo(least);
            saved.Slice(CrossFit.Parts, CrossFit.Parts).CopyTo(ofKept);
            saved[(2 * CrossFit.Parts)..].CopyTo(outputs);
        }
    }

    /// <summary>Returns the judge for one trainer that keeps its best epoch; null if the validation loss is all that it needs.</summary>
    public static EpochChoice? For(TaskData data)
    {
        if (data is not { Options.Data.Length: > 0, Splits: { Target: { IsAbsent: false } target, Validation.Data: var rows } splits })
        {
            return null;
        }

        bool crossFits = data is { TestsOnValidation: true, Options.HasEarlierRules: false, Task.Traits.Metrics: [] }
            && rows.Division is null && rows.Count <= Math.Min(MostRows, MostOutputs / target.Width);
        RowKeys? keys = crossFits ? splits.Split?.Of(RowRole.Test) : null;
        if (crossFits && keys?.IsLarge != true) return new(splits, new(keys?.Blocks(), ReadingGroup.Alone));
        return target.Metric is null ? null : new(splits, null);
    }

    public void Begin() => Array.Clear(sample.Values);

    public void Add(ReadOnlySpan<long> samples, Tensor outputs, Tensor labels) => sample.Set(samples, outputs, labels);

    public double? Conclude(Strategy strategy)
    {
        strategy.Sum(sample.Values);
        for (int part = 0, width = target.Width; parts is not null && part < CrossFit.Parts; part++)
        {
            latest[part] = (float)sample.Error(row => parts[row] != part);
            if (!(latest[part] < least[part])) continue;
            least[part] = latest[part];
            for (int at = 0; at < outputs.Length; at++)
            {
                if (parts[at / width] == part) outputs[at] = (float)sample.Values[at];
            }
        }

        return target.Metric is null ? null : sample.Error();
    }

    public void MarkBest() => latest.CopyTo(ofKept, 0);

    /// <summary>Replaces the kept model's predictions in place, in each part for which the others prefer another epoch.</summary>
    public ScoredBatch Replace(ScoredBatch batch)
    {
        foreach ((int at, long row) in batch.Rows.Index())
        {
            if (!(ofKept[parts![row]] > least[parts[row]] + minimumChange)) continue;
            Span<float> predictions = batch.Predictions.AsSpan(at * target.Width, target.Width);
            outputs.AsSpan((int)row * target.Width, target.Width).CopyTo(predictions);
            target.Decode(predictions);
        }

        return batch;
    }

    private static float[] Unmeasured() => [.. Enumerable.Repeat(float.PositiveInfinity, CrossFit.Parts)];
}
