using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs.Tuning;

/// <summary>The entry of <see cref="TrainSummary.ValidationMetrics"/> by which a study compares its trials.</summary>
internal sealed record TuningMetric(string Name, bool Maximizes)
{
    private static readonly string[] Minimized = ["loss", "rmse", "mae", "perplexity", .. OfTasks(maximized: false)];
    private static readonly string[] Maximized =
        ["accuracy", "auc", "average_precision", "f1", "r2", "recall_at_10", .. OfTasks(maximized: true)];
    private static readonly string[] OfRegression = ["rmse", "mae", "r2"], OfClasses = ["accuracy", "auc", "average_precision", "f1"];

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
        TaskRegistry.Named(job.Workload.Name) is IScoredTask { Metrics: [var main, ..] } ? new(main.Name, main.Maximizes) : Parse("loss");

    /// <summary>Refuses a metric that the job is known not to report. That of a custom workload is checked after its first trial.</summary>
    public void CheckAvailable(TrainOptions job)
    {
        Workload workload = job.Workload;
        if (Name == "loss" || Workload.Registered.Any(known => known.Name == workload.Name)) return;
        bool isOwnData = job.HasOwnData;
        string[]? available = TaskRegistry.Named(workload.Name) is IScoredTask task ? [.. task.Metrics.Select(static one => one.Name)]
            : workload.Language is not null ? ["perplexity"]
            : workload.Evaluate is not null ? ["rmse", "recall_at_10"]
            : workload.DescribeModel?.Invoke(job.Model).Task switch
            {
                ModelTasks.Classification => isOwnData ? OfClasses : ["accuracy"],
                ModelTasks.LanguageModel => ["perplexity"],
                ModelTasks.Regression when isOwnData => OfRegression,
                _ => null,
            };
        if (available?.Contains(Name) == false) throw Missing(["loss", .. available]);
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

    private static IEnumerable<string> OfTasks(bool maximized) =>
        from task in TaskRegistry.All.OfType<IScoredTask>() from one in task.Metrics where one.Maximizes == maximized select one.Name;

    private UsageException Missing(IEnumerable<string> available) =>
        new($"--metric is {Name}, which this job does not report; choose one of: {string.Join(", ", available)}");
}
