using Skein.Data.Csv;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Anomalies;

/// <summary>Sets a detector's threshold from normal rows that it was not trained on, and measures it on such rows.</summary>
internal static class Calibration
{
    private const int BatchRows = 256, FewestAlarms = 3;

    /// <summary>Returns the scores and the losses of a batch of raw features, from a model in evaluation mode. Thread-safe.</summary>
    public static (float[] Scores, float[] Losses) Run(nn.Module<Tensor, Tensor> model, Tensor features)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor outputs = model.call(features.to(ModelScoring.DeviceOf(model))).cpu();
        return (outputs.select(1, 0).contiguous().data<float>().ToArray(), outputs.select(1, 1).contiguous().data<float>().ToArray());
    }

    /// <summary>Counts the scores of a model in evaluation mode.</summary>
    public static ScoreHistogram Count(nn.Module<Tensor, Tensor> model, Dataset<(Tensor Features, Tensor Labels)> rows)
    {
        var histogram = new ScoreHistogram();
        ForEachBatch(rows, features => Array.ForEach(Run(model, features).Scores, histogram.Add));
        return histogram;
    }

    /// <summary>Returns the description with the threshold for these scores. Without any, the threshold is theoretical.</summary>
    public static ModelDescription Apply(ModelDescription description, ScoreHistogram scores)
    {
        var settings = AnomalySettings.Of(description);
        if (scores.Rows > 0) return (settings with { Threshold = scores.Threshold(settings.FalseAlarmRate) }).ApplyTo(description);

        // A bound for the mean of squared standard normal values (Laurent and Massart 2000, lemma 1).
        double surprise = -Math.Log(settings.FalseAlarmRate) / description.Input!.Shape[0];
        return (settings with { Threshold = (float)(1 + (2 * Math.Sqrt(surprise)) + (2 * surprise)) }).ApplyTo(description);
    }

    /// <summary>Returns a warning if a threshold has come from too few rows.</summary>
    public static Notice[] Check(ModelDescription description, double rows)
    {
        double rate = AnomalySettings.Of(description).FalseAlarmRate;
        return rows * rate >= FewestAlarms ? [] :
        [
            new(NoticeCode.FewHeldOut,
                $"the threshold comes from only {rows:N0} held-out rows, so the false-alarm rate may be far from {rate}: it takes about "
            + $"{ScoreHistogram.EnoughAlarms / rate:N0} to be sure within a factor of two"),
        ];
    }

    /// <summary>Measures a calibrated model and the baseline on the test rows, which count as normal.</summary>
    /// <param name="description">The model's description.</param>
    /// <param name="detector">The model, in evaluation mode.</param>
    /// <param name="data">The rows.</param>
    /// <param name="initialInput">For the model of <c>--init-from</c>, turns the rows into its input; otherwise null.</param>
    public static TaskScore Measure(
        ModelDescription description, nn.Module<Tensor, Tensor> detector, TrainingData data, Func<Tensor, Tensor>? initialInput = null)
    {
        Dataset<(Tensor Features, Tensor Labels)> rows = data.Test, heldOut = data.Validation!.Data;
        (AlarmCounts model, AlarmCounts baseline) = (new(AnomalySettings.ThresholdOf(description)), new(ColumnLimits.Threshold));
        var limits = new ColumnLimits(TablePreprocessor.FromJson(description.Preprocessing!));
        double sum = 0;
        ForEachBatch(rows, features =>
        {
            (float[] scores, float[] losses) = Run(detector, initialInput?.Invoke(features) ?? features);
            foreach (float score in scores) model.Add(score);
            foreach (float score in limits.Score(features.data<float>().ToArray())) baseline.Add(score);
            sum += losses.Sum(static loss => (double)loss);
        });
        OrderedDictionary<string, double> metrics = model.Metrics();
        metrics["loss"] = sum / rows.Count;
        return new(rows.Count, metrics)
        {
            Baseline = ColumnLimits.Name,
            BaselineMetrics = baseline.Metrics(),
            Intervals = new Dictionary<string, double[]>
            {
                [AlarmCounts.FalseAlarmRate] = MetricIntervals.OfShare(metrics[AlarmCounts.FalseAlarmRate], rows.Count),
            },
            Doubts = initialInput is null ? Check(description, heldOut.Count) : [],
            Note = NoteOf(AnomalySettings.Of(description), setsThreshold: rows == heldOut),
        };
    }

    private static string NoteOf(AnomalySettings settings, bool setsThreshold) =>
        $"a score from {settings.Threshold:G4} upwards is an anomaly; "
        + (setsThreshold ? "these rows also set that threshold, so check it on new rows" : "every test row counts as normal")
        + (settings.Drift.Where(static one => one.Value >= 1).Select(static one => one.Key).ToArray() is [_, ..] drifting
            ? $"; {NameLookup.List(drifting)} drifted during training, so only a large change there raises an alarm"
            : "");

    private static void ForEachBatch(Dataset<(Tensor Features, Tensor Labels)> rows, Action<Tensor> use)
    {
        foreach (long[] batch in Enumerable.Sequence(0L, rows.Count - 1, 1).Chunk(BatchRows))
        {
            using var scope = NewDisposeScope();
            use(rows.Gather(batch, CPU).Features);
        }
    }
}
