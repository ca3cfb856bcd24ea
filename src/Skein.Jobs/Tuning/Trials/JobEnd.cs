using Skein.Core;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>The outcome of one job of a trial.</summary>
/// <param name="Summary">Its result; null if it did not finish.</param>
/// <param name="Failure">Why it did not.</param>
/// <param name="Cause">What ended it.</param>
internal sealed record JobEnd(TrainSummary? Summary, string? Failure = null, FailureCause Cause = FailureCause.Job)
{
    /// <summary>Whether another attempt would end in the same way.</summary>
    public bool IsFinal => Cause is FailureCause.Job or FailureCause.Limit or FailureCause.Divergence;
}
