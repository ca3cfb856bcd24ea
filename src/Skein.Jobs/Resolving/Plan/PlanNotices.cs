using System.Globalization;

namespace Skein.Jobs.Resolving.Plan;

/// <summary>Finds what a user should know about a job's <see cref="TrainingPlan"/>, beyond its values.</summary>
internal static class PlanNotices
{
    // With fewer samples, a worker's step is mostly overhead and communication.
    private const int UsefulShare = 4;

    // A rate that is only a little lower diverges again.
    private const int RateDivisor = 3;

    // Muon's recipes are short, so at a tenth of their rate they end long before the model has converged.
    private const double LowRateShare = 0.1;

    /// <summary>Returns the notices about a job that has a plan.</summary>
    public static IEnumerable<Notice> List(PreparedJob job)
    {
        Notice?[] notices =
        [
            NoteClassic(job), NoteLowRate(job), NoteServerOptimizer(job), NoteEarlyEnd(job), NoteSmallShares(job), NoteMicroBatches(job),
            NoteReplacedAccumulation(job), NoteUnfinishedPruning(job), NoteLargerBatch(job), WarnOfMisfit(job),
        ];
        return notices.OfType<Notice>();
    }

    /// <summary>Advises a lower learning rate.</summary>
    public static string AdviseLowerRate(PreparedJob job) =>
        $"use a --learning-rate below {job.Plan.LearningRate:G6}, such as {FindLowerRate(job):G2}";

    /// <summary>Returns the rate to try after a divergence.</summary>
    public static double FindLowerRate(PreparedJob job) => Math.Min(FindDefaultRate(job), job.Plan.LearningRate / RateDivisor);

    /// <summary>Returns the rate that a job's optimizer would get without <c>--learning-rate</c>.</summary>
    public static double FindDefaultRate(PreparedJob job) =>
        PlanBuilder.Build(job.Plan.Choice!, job.Size, job.Spec with { LearningRate = null }, job.Layout).LearningRate;

    private static Notice? NoteClassic(PreparedJob job)
    {
        if (job.Plan.Choice is not { WhyClassic: { } reason, Recipe.Settings.Optimizer: { } classic }) return null;
        string cause = job.Strategy.Traits.ObstacleToMuon is null
            ? $"it has {reason}: add --optimizer muon to keep the default recipe"
            : $"Muon does not work with {reason}; expect a higher loss from the same number of samples";
        return new(NoticeCode.ChangedRecipe, $"this job uses the classic recipe of --optimizer {classic}, because {cause}");
    }

    // A user who has not asked for Muon may have brought the rate from a run with AdamW.
    private static Notice? NoteLowRate(PreparedJob job)
    {
        if (job is not { Spec: { Optimizer: null, LearningRate: { } given }, Plan.Choice.IsMuon: true, Continued: null }) return null;
        double usual = FindDefaultRate(job);
        if (given >= LowRateShare * usual) return null;
        return new(NoticeCode.UnsuitableOption,
            $"--learning-rate is {given:G6}, but this model trains with Muon, whose few steps are tuned for {usual:G2}, so it will learn "
            + "less: raise the rate, or add --optimizer adamw if the rate is meant for AdamW");
    }

    private static Notice? NoteServerOptimizer(PreparedJob job)
    {
        if (job is not { Spec.Optimizer: { } given, Layout.ServerOptimizer: { } served } || given == served) return null;
        return new(NoticeCode.UnusedOption, $"--server-optimizer {served} replaces --optimizer {given}: remove one of the two options");
    }

    private static Notice? NoteEarlyEnd(PreparedJob job)
    {
        if (job is not { HasOwnData: false, Spec.Epochs: null, Plan: { Choice.IsMuon: true, ScheduledSteps: { } steps } }) return null;
        if (job.Spec.MaxSteps is not { } limit || limit <= steps) return null;
        return new(NoticeCode.UnsuitableOption,
            $"--max-steps is {limit}, but the default recipe ends after {Plural.Count(steps, "step")}: pass --epochs to train longer");
    }

    private static Notice? NoteUnfinishedPruning(PreparedJob job)
    {
        if (PlanChecks.DescribeUnfinishedPruning(job) is not { } problem) return null;
        return new(NoticeCode.UnsuitableOption, $"{problem}: finish the run with --resume and without that limit");
    }

    private static Notice? NoteLargerBatch(PreparedJob job)
    {
        TrainingPlan plan = job.Plan;
        if (job is not { Strategy: AutoTraining, Spec.BatchSize: null, Plan.Choice: { IsMuon: true, IsEnlarged: true } }) return null;
        // A default length has grown with the batch.
        if (plan.ScheduledSteps is not { } steps || job.Spec is { Epochs: null, Tokens: null }) return null;
        int usualBatch = plan.Choice!.Usual.Settings.BatchSize;
        long samples = Math.Min(plan.EpochLimit * job.Size.Samples, plan.SampleBudget ?? long.MaxValue);
        long usualSteps = (samples + usualBatch - 1) / usualBatch;
        double sampleFactor = BatchCosts.EstimateSampleFactor((double)plan.BatchSize / usualBatch, usualSteps);
        return new(NoticeCode.ChangedRecipe,
            $"--strategy auto has raised the batch from {usualBatch:N0} to {plan.BatchSize:N0}, so this run takes {steps:N0} steps instead "
            + $"of {usualSteps:N0}, and will probably end with a higher loss: about {sampleFactor:0.0#} times the samples make up for "
            + $"that, {AdviseLongerRun(job, sampleFactor * samples)}, or keep the usual batch with --batch-size {usualBatch}");
    }

    private static string AdviseLongerRun(PreparedJob job, double samples)
    {
        int? maxEpochs = job.Task.Traits.MaxBudgetEpochs;
        bool lacksText = TakesTokens(job) && samples > maxEpochs * job.Size.Samples;
        return lacksText
            ? $"but more than {maxEpochs} epochs teach little, so add text"
            : $"so start a new run with {FormatLongerRun(job, samples)}";
    }

    private static bool TakesTokens(PreparedJob job) => job.Spec.Epochs is null && job.Task.Traits.MaxBudgetEpochs is not null;

    // A longer run could get a still larger batch, so these options also fix the batch and the values that belong to it.
    private static string FormatLongerRun(PreparedJob job, double samples)
    {
        TrainingPlan plan = job.Plan;
        string length = TakesTokens(job)
            ? $"--tokens {Math.Ceiling(samples * job.Size.TokensPerSample!.Value / 1000)}K"
            : $"--epochs {Math.Ceiling(samples / job.Size.Samples)}";
        string options = $"{length} --batch-size {plan.BatchSize}";
        options += string.Create(CultureInfo.InvariantCulture, $" --learning-rate {plan.LearningRate:g3}");
        bool needsDecay = job.Spec.WeightDecay is null && plan.WeightDecay is not null;
        return needsDecay ? string.Create(CultureInfo.InvariantCulture, $"{options} --weight-decay {plan.WeightDecay:g3}") : options;
    }

    private static Notice? NoteSmallShares(PreparedJob job)
    {
        int batch = job.Plan.BatchSize;
        int workers = job.Layout.DataWorkers;
        // One long sequence keeps a GPU busy.
        bool hasTokens = job.Plan.TokensPerStep is not null;
        bool starvesGpus = job is { Device: not "cpu", Spec.BatchSize: null } && !hasTokens && batch < 2 * workers;
        if (batch >= workers && !starvesGpus) return null;
        string effect = batch < workers
            ? $"leaves {workers - batch:N0} of {workers:N0} workers without a sample in each step"
            : $"gives each of {workers:N0} GPUs only one or two samples";
        return new(NoticeCode.UnsuitableOption,
            $"the batch of {batch:N0} {effect}: use fewer workers, or --batch-size {UsefulShare * workers}, which takes fewer steps in an "
            + "epoch");
    }

    private static Notice? NoteReplacedAccumulation(PreparedJob job)
    {
        if (job.Spec is not { MicroBatches: { } count, GradientAccumulation: > 1 and var replaced } || count == replaced) return null;
        return new(NoticeCode.UnusedOption, $"--micro-batches {count} replaces --gradient-accumulation {replaced}: remove one of the two");
    }

    private static Notice? NoteMicroBatches(PreparedJob job)
    {
        int? given = job.Spec.MicroBatches ?? job.Spec.GradientAccumulation;
        if (!(given > job.Plan.GradientAccumulation)) return null;
        string option = job.Spec.MicroBatches is null ? "--gradient-accumulation" : "--micro-batches";
        return new(NoticeCode.UnsuitableOption,
            $"{option} is {given}, but it only splits the batch of {job.Plan.BatchSize:N0}, so a worker takes "
            + $"{Plural.Count(job.Plan.GradientAccumulation, "micro-batch", "micro-batches")}: for larger steps, raise --batch-size");
    }

    // A repeated recipe may take far more or fewer steps than the one that the job's data would get.
    private static Notice? WarnOfMisfit(PreparedJob job)
    {
        const double MaxRatio = 2;
        if (job is not { HasOwnData: true, Spec: { Resolved: not null, Epochs: null }, Plan.Choice: { } choice }) return null;
        TrainingPlan usual = PlanBuilder.Build(choice with { Recipe = choice.Usual }, job.Size, job.Spec, job.Layout);
        double? ratio = (double?)job.Plan.ScheduledSteps / usual.ScheduledSteps;
        if (ratio is null or (>= 1 / MaxRatio and <= MaxRatio)) return null;
        return new(NoticeCode.ChangedSettings,
            $"this job repeats the resolved {Describe(job.Plan)}, but its data would get {Describe(usual)}, so it may train too "
            + $"{(ratio < 1 ? "little" : "long")}: pass those options, or remove 'resolved' and 'model' from the job file");

        static string Describe(TrainingPlan plan) => $"--epochs {plan.EpochLimit} --batch-size {plan.BatchSize}";
    }
}
