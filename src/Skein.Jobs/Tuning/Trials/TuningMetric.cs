using Skein.Workloads.Trained;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>The entry of <see cref="TrainSummary.ValidationMetrics"/> by which a study compares its trials.</summary>
/// <remarks>
/// The validation loss ignores the trees' class weights and objective, so a study can search both. A workload without a validation split
/// holds out a tenth of its training samples, at most 10,000.
/// </remarks>
internal sealed record TuningMetric(string Name, bool Maximizes)
{
    private static readonly TaskMetric[] Known =
        [TaskMetric.Loss, .. TaskRegistry.Goals.SelectMany(TaskMetric.Of), .. TaskRegistry.All.SelectMany(static t => t.Traits.Metrics)];
    private static readonly string[] Minimized = [.. from one in Known where !one.Maximizes select one.Name];
    private static readonly string[] Maximized = [.. from one in Known where one.Maximizes select one.Name];
    private static readonly TuningMetric Loss = new(TaskMetric.Loss.Name, Maximizes: false);
    private static readonly TuningMetric Rmse = new("rmse", Maximizes: false);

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

    /// <summary>Returns the metric of a study: the one that it asks for or began with, or else one that all its jobs share.</summary>
    /// <param name="asked">The user's choice, or null.</param>
    /// <param name="prepared">One of the jobs, with its data if this machine can read it.</param>
    /// <param name="jobs">Jobs that span the search.</param>
    /// <param name="stored">The study that is resumed, or null.</param>
    public static TuningMetric Choose(TuningMetric? asked, ValidatedJob prepared, IEnumerable<ValidatedJob> jobs, StoredStudy? stored)
    {
        if (stored is { IsRescored: true } && (asked ?? Loss) == Loss) return Rmse;
        if (asked is not null) return asked;
        if (prepared.Task.Traits.Metrics is [var main, ..]) return new(main.Name, main.Maximizes);
        if (stored?.Header.Text("metric") == Loss.Name) return Loss;
        bool variesModel = jobs.DistinctBy(static job => (job.Model, job.Spec.InitFrom)).Count() > 1;
        return variesModel && PredictsNumber(prepared) ? Rmse : Loss;
    }

    /// <summary>Returns a message if the jobs are known to report this metric in different units; otherwise null.</summary>
    public string? FindProblem(ValidatedJob prepared, IEnumerable<ValidatedJob> jobs)
    {
        if (Name != Loss.Name || !PredictsNumber(prepared)) return null;
        string[] models = [.. jobs.DistinctBy(static job => (job.Task.Name, job.Spec.InitFrom)).Select(NameModel)];
        if (models.Length == 1) return null;
        return $"{string.Join(" and ", models)} scale the target differently, so their losses are not comparable: start a study with "
            + "--metric rmse, mae or r2";

        static string NameModel(ValidatedJob job) => job.Spec.InitFrom ?? job.Model;
    }

    /// <summary>Refuses a metric that the job is known not to report. That of a custom workload is checked after its first trial.</summary>
    public void CheckAvailable(ValidatedJob job)
    {
        if (Name == "loss" || Workload.Registered.Any(known => known.Name == job.Task.Name)) return;
        IEnumerable<TaskMetric> own = job.Task.Traits.Metrics.Concat(TaskMetric.Of((job as PreparedJob)?.Data.Describe(job.Model).Task));
        // Without a target, a run has only the trainer's metrics.
        string[] available = job.Network?.Evaluate is not null ? ["rmse", "recall_at_10"]
            : job.Network?.Language is not null ? ["perplexity", "bits_per_byte"]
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

    // Each kind of model scales a numeric target in its own way, whereas the RMSE is in the target's unit.
    private static bool PredictsNumber(ValidatedJob job)
    {
        if (job.Spec.Target is null) return false;
        string? goal = (job as PreparedJob)?.Data.Describe(job.Model).Task ?? job.Spec.Task;
        return TaskMetric.Of(goal).Any(static metric => metric.Name == Rmse.Name);
    }

    private UsageException Missing(IEnumerable<string> available) =>
        new($"--metric is {Name}, which this job does not report; choose one of: {string.Join(", ", available)}");
}
