using Skein.Data.Preprocessing.Decisions;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Applies <see cref="JobSpec.Refit"/> where the split would keep frequent inputs from the saved model. The choice follows from the data
/// and the options, so all ranks make the same one. A run stores it among its decisions.
/// </summary>
/// <remarks>
/// Studies, federations, asynchronous workers, <c>--validation-split</c> and <c>--validation-metrics</c> get a note instead of the refit. A
/// run that resumes therefore cannot add or remove these options.
/// </remarks>
internal static class DefaultRefit
{
    private const string Reason =
        "the split holds out all copies of some frequent inputs, so --refit is applied: the saved model trains on all rows";

    /// <summary>Prepares a job's data, and again without held-out rows if they turn out to be needed. Collective.</summary>
    public static TaskData Prepare(ValidatedJob job, TaskOptions options)
    {
        TaskOptions refitting = options with { Refit = true };
        if (options.Fold is not null) return job.Task.Prepare(refitting);
        if (!IsAllowed(job, options)) return job.Task.Prepare(options);

        // A run keeps its choice while its rows are the same. Those that an elastic job has kept are already split for it.
        if (job.Decisions.Find<TableDecisions>(TableDecisions.Name) is { Refit: true } stored)
        {
            TaskData repeated = PrepareRefit(job, refitting);
            if (job.Decisions.FindDigest(TableDecisions.Name) == stored.Digest) return repeated;
            repeated.Dispose();
        }

        TaskData heldOut = job.Task.Prepare(options);
        if (DataReport.NoticesIn(heldOut.Report).All(static notice => notice.Kind != NoticeCode.FrequentInputs)) return heldOut;
        heldOut.Dispose();
        return PrepareRefit(job, refitting);
    }

    private static TaskData PrepareRefit(ValidatedJob job, TaskOptions refitting)
    {
        TaskData data = job.Task.Prepare(refitting);
        data.Report = ((DataReport)data.Report).With([new(NoticeCode.FrequentInputs, Reason)]);
        return data;
    }

    // A given split and a study's trials ask for held-out rows. A refit needs synchronous workers.
    private static bool IsAllowed(ValidatedJob job, TaskOptions options) =>
        options is { ScoredFits: null, ValidationSplit: null, ValidationMetrics: false }
        && job.Spec.Functions is null
        && (job.Elastic is null || options.Rules.RefitsInElasticJobs)
        && job.Strategy.Traits.StepsInLockstep
        && job.Task.Traits.Options.Contains("--refit");
}
