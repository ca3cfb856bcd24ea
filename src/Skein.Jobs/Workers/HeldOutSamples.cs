using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Implements <see cref="JobSpec.ValidationMetrics"/>: provides a validation split, and reports the metrics on it.</summary>
internal static class HeldOutSamples
{
    private const int OneIn = 10, MostSamples = 10_000;
    private const string TestPrefix = "test_";

    /// <summary>Returns the data with a validation split, if the job needs one. The result owns the data.</summary>
    /// <exception cref="UsageException">There are too few samples.</exception>
    public static TrainingData Add(JobSpec spec, TrainingData data)
    {
        if (!spec.ValidationMetrics || data.Validation is not null || spec.Folds is not null) return data;
        int count = data.Train.Count, held = Math.Clamp(count / OneIn, 1, MostSamples);
        if (count < 2) throw new UsageException("--validation-metrics needs at least 2 training samples, to hold out one of them");

        // Random, because files are often sorted or periodic by class. Not by the job's seed, so that all runs are comparable.
        long[] order = [.. Enumerable.Sequence(0L, count - 1, 1)];
        new SplitMix64(0, 0).Shuffle(order.AsSpan());
        Array.Sort(order, 0, held);
        Array.Sort(order, held, count - held);
        TrainingData split = data with
        {
            Train = data.Train.Subset(order.AsSpan(held)),
            Validation = new(data.Train.Subset(order.AsSpan(0, held))),
        };
        // Subsets that are disposable are copies. The others read the original until the process ends.
        if (split.Train is IDisposable && data.Train != data.Test) (data.Train as IDisposable)?.Dispose();
        return split;
    }

    /// <summary>Returns how a trainer validates during the fit; null if it does not.</summary>
    public static Validation<(Tensor Features, Tensor Labels)>? ValidationOf(TrainOptions options, TrainingData data)
    {
        // After cross-validation no rows are held out.
        if (options.Spec.Folds is not null && data.Validation is null) return null;
        Validation<(Tensor Features, Tensor Labels)>? validation = options.Strategy.CanValidate ? data.Validation : null;
        if (validation is not null && options.Strategy is ServerTraining) validation = validation with { KeepBest = false };
        // An earlier model has not reached the final sparsity.
        if (validation is not null && options.Spec.Sparsity is not null) validation = validation with { Patience = null, KeepBest = false };
        return options.Spec.EvaluateEvery is { } every ? (validation ?? new(data.Test)) with { EverySteps = every } : validation;
    }

    /// <summary>Returns the summary with its validation metrics.</summary>
    /// <param name="summary">The run's summary.</param>
    /// <param name="report">The trainer's evaluation of the validation split.</param>
    /// <param name="own">The result of <see cref="Workload.Evaluate"/> on that split.</param>
    /// <param name="saved">The saved model, with its results on it.</param>
    public static TrainSummary AddTo(
        TrainSummary summary, EvaluationReport report, IReadOnlyDictionary<string, double>? own, SavedModel saved)
    {
        var metrics = new OrderedDictionary<string, double> { ["loss"] = saved.ValidationScore?.Loss ?? report.Loss };
        // A learner with metrics of its own need not have a loss.
        if (saved.ValidationScore is { Loss: null } && TaskRegistry.Named(summary.Workload) is ILearnerTask) metrics.Clear();
        if (report.Accuracy is { } accuracy) metrics["accuracy"] = accuracy;
        if (summary.Task == ModelTasks.LanguageModel) metrics["perplexity"] = Math.Exp(report.Loss);
        IReadOnlyDictionary<string, double>?[] sources =
            [report.Metrics, own, saved.ValidationScore?.Metrics ?? saved.Validation?.Metrics()];
        foreach ((string name, double value) in sources.SelectMany(static source => source?.ToArray() ?? []))
        {
            metrics[name.StartsWith(TestPrefix, StringComparison.Ordinal) ? name[TestPrefix.Length..] : name] = value;
        }

        return summary with { ValidationMetrics = metrics };
    }
}
