using Skein.Collectives;
using Skein.Data;
using Skein.Training;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>
/// Chooses the <see cref="PreparedJob.BatchFactor"/> of <c>--strategy auto</c>. Where even compressed gradients keep the workers waiting,
/// a larger batch trains the same samples with fewer exchanges. The enlarged recipe is stored like any other.
/// </summary>
internal static class LinkBatchChoice
{
    // With other options, the user has set the batch, or something that counts steps or suits their size.
    private static readonly string[] FixingOptions =
        ["--batch-size", "--elastic-batch", "--learning-rate", "--warmup-steps", "--decay-steps", SkipSettings.Option];

    /// <summary>Returns the job with the batch that suits its link. Only the first generation of a new run measures. Collective.</summary>
    public static PreparedJob Agree(Worker worker)
    {
        PreparedJob job = worker.Options;
        if (job is not { Strategy: AutoTraining, NetworkPlan: not null }) return job;
        if (worker.Group is not { WorldSize: > 1 } group) return job with { BatchFactor = job.BatchFactor ?? 1 };
        ReadingGroup peers = SharedReading.Of(group);
        int earlier = peers.Concat(job.BatchFactor ?? 0).Max();
        int factor = earlier > 0 ? earlier : Choose(job, group, peers);
        return Apply(job, factor);
    }

    /// <summary>Returns the job with a batch of so many times its recipe's.</summary>
    public static PreparedJob Apply(PreparedJob job, int factor)
    {
        PreparedJob chosen = job with { BatchFactor = factor };
        bool isPlanned = factor == (job.BatchFactor ?? 1);
        return isPlanned ? chosen : MicroBatchChoice.FitToHost(JobResolver.Plan(chosen));
    }

    /// <summary>Returns whether a job leaves its batch to the link.</summary>
    public static bool MayChoose(PreparedJob job)
    {
        bool repeatsRun = job.Continued is not null || job.Resolved.FollowsRun;
        // Only with Muon's recipes has the loss of a larger batch been measured.
        bool suitsRecipe = job.Plan.Choice!.IsMuon && job.Plan.ScheduledSteps is not null;
        bool canBeTimed = job.Device == "cpu" && NetworkCost.MayChoose(job);
        return suitsRecipe && canBeTimed && !repeatsRun && !FixingOptions.Any(job.Spec.Has);
    }

    private static int Choose(PreparedJob job, ProcessGroup group, ReadingGroup peers)
    {
        if (peers.Concat(MayChoose(job)).Contains(false)) return 1;
        if (!LinkSpeed.HasNetwork(group)) return 1;
        if (FitPlacement.MeasureMedianCost(job, peers) is not { } cost) return 1;
        var link = LinkSpeed.Measure(group);
        return new BatchCosts(cost, link, group.WorldSize).ChooseFactor(job.Plan.ScheduledSteps!.Value);
    }
}
