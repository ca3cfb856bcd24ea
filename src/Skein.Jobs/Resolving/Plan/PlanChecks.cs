namespace Skein.Jobs.Resolving.Plan;

/// <summary>Refuses the user's own values that no <see cref="TrainingPlan"/> can follow. A default is adjusted instead.</summary>
internal static class PlanChecks
{
    /// <summary>Checks the options against each other and the strategy. It reads no data.</summary>
    /// <exception cref="UsageException">They conflict; the message shows the arithmetic.</exception>
    public static void CheckOptions(ValidatedJob job)
    {
        CheckMuon(job, job.Spec.Optimizer ?? StoredRecipe.FindResumedOptimizer(job));
        CheckSchedule(job.Spec);
        CheckShares(job, job.Strategy.DescribeLayout(job.WorldSize).DataWorkers);
    }

    /// <summary>Checks a recipe, which may come from a registered workload or from a job file.</summary>
    /// <exception cref="UsageException">A value that no option replaces is invalid.</exception>
    public static void CheckRecipe(ValidatedJob job, Hyperparameters recipe)
    {
        CheckMuon(job, Usage.OneOf("optimizer", job.Spec.Optimizer ?? recipe.Optimizer, OptimizerChoice.Names));
        Usage.AtLeast("--epochs", job.Spec.Epochs ?? recipe.Epochs, 1);
        Usage.AtLeast("--batch-size", job.Spec.BatchSize ?? recipe.BatchSize, 1);
    }

    /// <summary>Refuses a run that would end for good before it has pruned its model. With checkpoints, it is only interrupted.</summary>
    /// <exception cref="UsageException">It would.</exception>
    public static void CheckPruning(PreparedJob job)
    {
        // The steps of an elastic batch change with the workers, which must not end a running job.
        if (job.Spec is not { CheckpointEvery: null, ElasticBatch: null } || DescribeUnfinishedPruning(job) is not { } problem) return;
        throw new UsageException($"{problem}: for a shorter run, replace --max-steps by fewer --epochs");
    }

    /// <summary>Describes a step limit that precedes the end of the pruning; null for any other job.</summary>
    public static string? DescribeUnfinishedPruning(PreparedJob job)
    {
        if (job is not { Spec: { Sparsity: { } sparsity, MaxSteps: { } limit }, Plan.ScheduledSteps: { } steps }) return null;
        steps = Math.Min(steps, job.Spec.DecaySteps ?? long.MaxValue);
        long end = (long)Math.Ceiling(GradualPruning.DefaultEnd * steps);
        // A resumed run keeps the schedule that it began with.
        if (limit >= end || job.Continued is not null) return null;
        return $"--max-steps is {limit}, but --sparsity {sparsity} is reached at step {end} of {steps}";
    }

    private static void CheckMuon(ValidatedJob job, string? optimizer)
    {
        if (optimizer != OptimizerChoice.MuonName || job.Strategy.Traits.ObstacleToMuon is not { } obstacle) return;
        if (job is { Resumed: not null, Spec.Optimizer: null })
        {
            throw new UsageException(
                $"the checkpoint was trained with --optimizer muon, which does not work with {obstacle}: resume with --strategy ddp, "
                + "sharded or pipeline, or start a new run in another --run-dir");
        }

        OptimizerChoice.RefuseMuon(optimizer, $"{obstacle} ({job.Strategy.SelectingOption})");
    }

    private static void CheckSchedule(JobSpec spec)
    {
        if (spec.DecaySteps is not { } steps) return;
        if (spec.LrSchedule is null or RateSchedule.Constant)
        {
            throw new UsageException($"--decay-steps needs --lr-schedule {RateSchedule.Linear} or {RateSchedule.Cosine}");
        }

        Usage.AtLeast("--decay-steps", steps, 1);
        if (steps <= spec.WarmupSteps)
        {
            throw new UsageException(
                $"--decay-steps is {steps}, but counts from the start of training, and the warm-up takes {spec.WarmupSteps} steps: pass "
                + "more, or lower --warmup-steps");
        }
    }

    // Named workloads serve to compare strategies and machines, where a given batch with unequal shares is most likely a mistake.
    private static void CheckShares(ValidatedJob job, int sharing)
    {
        if (job.AllowsUnevenShares || job.Spec.BatchSize is not { } batch) return;
        if (job.Elastic is { } size)
        {
            if (batch >= size.Most) return;
            throw new UsageException(
                $"a batch of {batch} is too small for the {size.Most} workers of --elastic {size}: use --batch-size {size.Most} or more");
        }

        (int share, int rest) = Math.DivRem(batch, sharing);
        if (rest == 0) return;
        string workers = sharing == job.WorldSize ? $"{sharing} workers" : $"{sharing} data-parallel workers";
        string nearest = share == 0 ? $"{sharing}" : $"{share * sharing} or {(share + 1) * sharing}";
        throw new UsageException(
            $"the batch size {batch} is not divisible by {workers} ({batch} = {sharing} * {share} + {rest}): use --batch-size "
            + $"{nearest}, or a different number of workers");
    }

    /// <summary>Returns whether a named workload's job has no <c>--batch-size</c>, or that of one of its recipes.</summary>
    public static bool HasDefaultBatch(ValidatedJob job)
    {
        if (job.Spec.BatchSize is not { } batch) return true;
        ModelRecipes recipes = RecipeChoice.ListRecipes(job);
        return batch == recipes.Classic.Settings.BatchSize || batch == recipes.Muon?.Settings.BatchSize;
    }
}
