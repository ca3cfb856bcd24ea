using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs.Tuning;

/// <summary>The entry of <see cref="TrainSummary.ValidationMetrics"/> by which a study compares its trials.</summary>
internal sealed record TuningMetric(string Name, bool Maximizes)
{
    private static readonly TaskMetric[] Known =
        [TaskMetric.Loss, .. TaskRegistry.Goals.SelectMany(TaskMetric.Of), .. TaskRegistry.All.SelectMany(static t => t.Traits.Metrics)];
    private static readonly string[] Minimized = [.. from one in Known where !one.Maximizes select one.Name];
    private static readonly string[] Maximized = [.. from one in Known where one.Maximizes select one.Name];

    /// <summary>Reads <see cref="JobTuner.Metric"/>. A prefix that names a split, as in val_loss, is ignored.</summary>
    /// <exception cref="UsageException">The direction is unknown.</exception>
    public static TuningMetric Parse(string text)
    {
        string[] parts = text.Split(':');
        string name = parts[0].Replace('-', '_');
        if (name.Split('_', 2) is ["validation" or "val" or "test", var rest]) name = rest;
        bool isKnown = Minimized.Contains(name) || Maximized.Contains(name);
        return parts switch
        {
            [_] when isKnown => new(name, Maximized.Contains(name)),
            [not "", var direction] when direction is "min" or "max" => new(isKnown ? name : parts[0], direction == "max"),
            _ => throw new UsageException(
                $"unknown metric '{text}'; choose one of: {string.Join(", ", Minimized.Union(Maximized))}, or write a workload's own as "
                + "NAME:min or NAME:max"),
        };
    }

    /// <summary>Returns the metric of a study that names none: its task's main one, or else the loss.</summary>
    public static TuningMetric DefaultFor(TrainOptions job) =>
        job.Task.Traits.Metrics is [var main, ..] ? new(main.Name, main.Maximizes) : Parse("loss");

    /// <summary>Refuses a metric that the job is known not to report. That of a custom workload is checked after its first trial.</summary>
    public void CheckAvailable(TrainOptions job)
    {
        if (Name == "loss" || Workload.Registered.Any(known => known.Name == job.Task.Name)) return;
        IEnumerable<TaskMetric> own = job.Task.Traits.Metrics.Concat(TaskMetric.Of(job.Data?.Describe(job.Model).Task));
        // Without a target, a run has only the trainer's metrics.
        string[] available = job.Network?.Evaluate is not null ? ["rmse", "recall_at_10"]
            : job.Network?.Language is not null ? ["perplexity"]
            : [.. own.Select(static one => one.Name).Where(name => job.HasOwnData || name == "accuracy")];
        if (available.Length > 0 && !available.Contains(Name)) throw Missing(available.Prepend("loss").Distinct());
    }

    /// <summary>Returns the metric of a run; NaN if its loss is not finite, since even such a model has an accuracy.</summary>
    /// <exception cref="UsageException">The run has no such metric, and so neither will the others.</exception>
    public double ValueIn(TrainSummary summary)
    {
        IReadOnlyDictionary<string, double> metrics = summary.ValidationMetrics ?? throw new UsageException(
            "this kind of job reports no validation metrics, so its trials cannot be compared: tune it with another strategy");
        if (!double.IsFinite(metrics.GetValueOrDefault("loss"))) return double.NaN;
        return metrics.TryGetValue(Name, out double value) ? value : throw Missing(metrics.Keys);
    }

    private UsageException Missing(IEnumerable<string> available) =>
        new($"--metric is {Name}, which this job does not report; choose one of: {string.Join(", ", available)}");
}
