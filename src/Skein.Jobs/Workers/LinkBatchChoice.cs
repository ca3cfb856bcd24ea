using Skein.Training.Strategies.Auto;

namespace Skein.Jobs.Workers;

/// <summary>
/// Chooses the <see cref="PreparedJob.BatchFactor"/> of <c>--strategy auto</c>. Where even compressed gradients keep the workers waiting,
/// or where each of many has a small share, a larger batch reaches the same loss sooner. The enlarged recipe is stored like any other.
/// </summary>
internal static class LinkBatchChoice
{
    // With other options, the user has set the batch, or something that counts steps or suits their size.
    private static readonly string[] FixingOptions =
        ["--batch-size", "--elastic-batch", "--learning-rate", "--warmup-steps", "--decay-steps", SkipSettings.Option];

    /// <summary>Returns the worker with the batch for its link. Only the first generation of a new run measures. Collective.</summary>
    public static Worker Agree(Worker worker)
    {
        PreparedJob job = worker.Options;
        if (job is not { Strategy: AutoTraining, NetworkPlan: not null }) return worker;
        int earlier = SharedReading.Of(worker.Group).Concat(job.BatchFactor ?? 0).Max();
        if (earlier > 0) return worker with { Options = Apply(job, earlier) };
        if (Measure(worker) is not { } costs) return worker with { Options = Apply(job, factor: 1) };
        int factor = costs.ChooseFactor(job.Plan.ScheduledSteps!.Value);
        return worker with { Options = Apply(job, factor), Trial = new(costs.Link, costs.ComputeSeconds(factor)) };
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
        // With AdamW, a ResNet and a table's network did not reach the usual batch's loss, even with more epochs.
        bool suitsRecipe = job.Plan.Choice!.IsMuon && job.Plan.ScheduledSteps is not null;
        bool canBeTimed = job.Device == "cpu" && NetworkCost.MayChoose(job);
        // Such a default already takes all the epochs that its text can teach, so nothing could make up for a larger batch.
        bool lacksText = job.Task.Traits.MaxBudgetEpochs is not null && job.Spec is { Epochs: null, Tokens: null };
        return suitsRecipe && canBeTimed && !lacksText && !repeatsRun && !FixingOptions.Any(job.Spec.Has);
    }

    private static BatchCosts? Measure(Worker worker)
    {
        if (worker.Group is not { WorldSize: > 1 } group) return null;
        ReadingGroup peers = SharedReading.Of(group);
        if (peers.Concat(MayChoose(worker.Options)).Contains(false)) return null;
        if (!LinkSpeed.HasNetwork(group)) return null;
        if (FitPlacement.MeasureMedianCost(worker.Options, peers) is not { } cost) return null;
        var link = LinkSpeed.Measure(group);
        return new(cost, link, group.WorldSize);
    }
}
