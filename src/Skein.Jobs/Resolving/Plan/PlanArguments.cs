namespace Skein.Jobs.Resolving.Plan;

/// <summary>
/// Writes a plan's defaults as options. Some defaults follow an option, as the rate follows the batch size. Together the options leave
/// no such default, so editing one changes only its own value.
/// </summary>
/// <remarks>
/// The decay has no such option: it belongs to the recipe that <c>--optimizer</c> selects. With <c>--folds</c> or <c>--refit</c>, the
/// options bind every fit, whereas the defaults follow each fit's number of rows. A federation with the private recipe, the recipe for
/// small devices or <c>fedsgd</c> prints no options.
/// </remarks>
internal static class PlanArguments
{
    /// <summary>The options that set a network's plan.</summary>
    public static readonly string[] Options =
        ["--optimizer", "--learning-rate", "--batch-size", "--epochs", "--warmup-steps", "--weight-decay", "--max-gradient-norm"];

    /// <summary>Returns the arguments for those of a network's values that the job does not give.</summary>
    public static string[] List(TrainingPlan plan, JobSpec spec, PlanLayout layout)
    {
        // Only a default rate rises for the local steps that --strategy auto may choose.
        bool hasTwoRates = layout is { MayRaiseAdamRate: true, DataWorkers: > 1 } && OptimizerChoice.NormalizesGradients(plan.Optimizer);
        var values = new JobSpec
        {
            Optimizer = layout.ServerOptimizer is null ? plan.Optimizer : null,
            LearningRate = hasTwoRates && !plan.Choice!.IsEnlarged ? null : plan.LearningRate,
            BatchSize = plan.BatchSize,
            Epochs = plan.Epochs,
            WarmupSteps = plan.WarmupSteps,
            WeightDecay = layout.ServerWeightDecay is null ? plan.WeightDecay : null,
            MaxGradientNorm = plan.MaxGradientNorm,
        };
        // A larger --batch-size alone would keep the steps of a recipe's budget, instead of its samples.
        bool needsJobFile = plan is { Choice.IsEnlarged: true, SampleBudget: not null } && spec is { Tokens: null, Resolved: null };
        return needsJobFile ? [] : Format(values, Options, spec);
    }

    /// <summary>Returns the same for a federation, whose epochs are those of a client's round.</summary>
    public static string[] ListForClients(TrainingPlan plan, JobSpec spec)
    {
        var values = new JobSpec
        {
            Optimizer = plan.Optimizer,
            LearningRate = plan.LearningRate,
            BatchSize = plan.BatchSize,
            LocalEpochs = plan.Epochs,
            WeightDecay = plan.WeightDecay,
            MaxGradientNorm = plan.MaxGradientNorm,
        };
        return Format(values, [.. Options, "--local-epochs"], spec);
    }

    private static string[] Format(JobSpec values, string[] options, JobSpec given) =>
        [.. options.Where(name => !given.Has(name)).SelectMany(name => JobOption.Get(name).ToArguments(values))];
}
