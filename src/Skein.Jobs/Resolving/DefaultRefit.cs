using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>
/// Applies <see cref="JobSpec.Refit"/> where the split would keep frequent inputs from the saved model. The choice follows from the data
/// and the options, so all ranks make the same one, as does a run that resumes with the same options.
/// </summary>
internal static class DefaultRefit
{
    private const string Reason =
        "the split holds out all copies of some frequent inputs, so --refit is applied: the saved model trains on all rows";

    /// <summary>Prepares a job's data, and again without held-out rows if they turn out to be needed. Collective.</summary>
    public static TaskData Prepare(TrainOptions job, TaskOptions options)
    {
        TaskOptions refitting = options with { Folds = options.Folds ?? 1 };
        if (options.Fold is not null) return job.Task.Prepare(refitting);

        TaskData data = job.Task.Prepare(options);
        bool isNeeded = DataReport.NoticesIn(data.Report).Any(static notice => notice.Kind == NoticeCode.FrequentInputs);
        if (!isNeeded || !IsAllowed(job)) return data;

        data.Dispose();
        data = job.Task.Prepare(refitting);
        data.Report = ((DataReport)data.Report).With([new(NoticeCode.FrequentInputs, Reason)]);
        return data;
    }

    // A given split and a study's trials ask for held-out rows. A refit needs a fixed set of synchronous workers.
    private static bool IsAllowed(TrainOptions job) =>
        job is { Elastic: null, Spec: { ValidationSplit: null, ValidationMetrics: false, Functions: null } }
        && JobResolver.IsInLockstep(job.Spec, job.StrategyKind)
        && job.Task.Traits.Options.Contains("--refit");
}
