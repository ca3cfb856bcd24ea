using Skein.Training.Strategies.LocalUpdates;

namespace Skein.Jobs.Resolving.Plan;

/// <summary>Derives a <see cref="TrainingPlan"/>. <see cref="Build"/> is a pure function, and refuses nothing.</summary>
/// <remarks>
/// It runs again when an elastic job gains or loses workers, and when <c>MicroBatchChoice</c> chooses a size.
/// A default warm-up that is at least as long as <c>--decay-steps</c> or as the run shrinks to a tenth of that length. A custom workload
/// keeps its warm-up in a short run. Workers get unequal shares of a batch that does not divide evenly, which does not change the losses.
/// With <c>--folds</c> or <c>--refit</c>, the defaults adapt to each model's rows, whereas an option applies to all models, so the printed
/// options can give another result than the defaults.
/// </remarks>
internal sealed class PlanBuilder
{
    public const string Option = "option", Default = "default", Stored = "stored";

    // As many as keep a pipeline three quarters full or more.
    private const int MicroBatchesPerStage = 4;

    // A lower rate forgets less of the initial model.
    public const int ContinuingDivisor = 3;

    private readonly OrderedDictionary<string, string> sources = [];
    private readonly RecipeChoice choice;
    private readonly JobSize size;
    private readonly JobSpec spec;
    private readonly PlanLayout layout;

    private PlanBuilder(RecipeChoice choice, JobSize size, JobSpec spec, PlanLayout layout)
    {
        this.choice = choice;
        this.size = size;
        this.spec = spec;
        this.layout = layout;
    }

    private Recipe Recipe => choice.Recipe;

    /// <summary>Applies the user's options to a recipe, and adjusts the result to the workers.</summary>
    public static TrainingPlan Build(RecipeChoice choice, JobSize size, JobSpec spec, PlanLayout layout)
    {
        TrainingPlan plan = new PlanBuilder(choice, size, spec, layout).Derive();
        // The options of an elastic job are those for its most workers.
        TrainingPlan full = new PlanBuilder(choice, size, spec, layout with { ElasticShare = 1 }).Derive();
        return plan with { Choice = choice, Arguments = PlanArguments.List(full with { Choice = choice }, spec, layout) };
    }

    private TrainingPlan Derive()
    {
        string optimizer = ChooseOptimizer();
        int fullBatch = Pick("batch_size", spec.BatchSize, static recipe => recipe.BatchSize)!.Value;
        int batch = ShrinkWithWorkers(fullBatch);
        int epochs = ChooseEpochs();
        int firstBatch = choice.FirstBatch ?? fullBatch;
        long? budget = size.Budget ?? CountDefaultBudget(firstBatch);
        long? scheduledSteps = CountSteps(epochs, budget, batch);
        return new TrainingPlan
        {
            Optimizer = optimizer,
            LearningRate = ChooseRate(optimizer, fullBatch),
            WarmupSteps = ChooseWarmup(CountSteps(epochs, budget, firstBatch)),
            LrDecay = ChooseDecay(),
            BatchSize = batch,
            TokensPerStep = size.TokensPerSample is { } tokens ? (long)Math.Round(batch * tokens) : null,
            GradientAccumulation = ChooseAccumulation(batch),
            Epochs = budget is null ? epochs : null,
            EpochLimit = epochs,
            SampleBudget = budget,
            ScheduledSteps = scheduledSteps,
            Steps = LimitSteps(scheduledSteps),
            WeightDecay = ChooseWeightDecay(optimizer),
            MaxGradientNorm = Pick("max_gradient_norm", spec.MaxGradientNorm, static recipe => recipe.MaxGradientNorm),
            Sources = sources,
        };
    }

    private string ChooseOptimizer()
    {
        string optimizer = Pick("optimizer", layout.ServerOptimizer ?? spec.Optimizer, static recipe => recipe.Optimizer)!;
        if (choice.WhyClassic is { } reason && sources["optimizer"] != Option) Explain("optimizer", $"the classic recipe, for {reason}");
        return optimizer;
    }

    private int ShrinkWithWorkers(int fullBatch)
    {
        if (layout.ElasticShare == 1) return fullBatch;
        Explain("batch_size", $"{fullBatch:N0} on all workers, by --elastic-batch");
        return Math.Max(1, (int)Math.Round(fullBatch * layout.ElasticShare));
    }

    private int ChooseEpochs()
    {
        int epochs = Pick("epochs", spec.Epochs, static recipe => recipe.Epochs)!.Value;
        if (spec.Epochs is not null || choice is not { IsMuon: true, FirstBatch: { } batch }) return epochs;

        // Muon's recipes have no steps to spare.
        double wanted = Math.Round((double)batch / Recipe.Settings.BatchSize * epochs);
        int raised = (int)Math.Min(wanted, choice.Offered.Classic.Settings.Epochs);
        if (raised <= epochs) return epochs;
        Explain("epochs", $"raised for a batch above {Recipe.Settings.BatchSize:N0}");
        return raised;
    }

    private long? CountDefaultBudget(int batch)
    {
        if (spec is not { Epochs: null, DecaySteps: null } || Recipe.SampleBudget is not { } samples) return null;
        // A larger batch keeps the recipe's number of steps.
        long steps = Math.Max(1, samples / Math.Min(batch, Recipe.Settings.BatchSize));
        return steps * batch;
    }

    private long? CountSteps(int epochs, long? budget, int batch)
    {
        if (size.Samples == 0) return null;
        long samples = Math.Min(epochs * size.Samples, budget ?? long.MaxValue);
        (long wholeEpochs, long rest) = Math.DivRem(samples, size.Samples);
        return (wholeEpochs * size.CountBatches(batch)) + ((rest + batch - 1) / batch);
    }

    private long? LimitSteps(long? scheduled)
    {
        sources["steps"] = spec is { Tokens: null, Epochs: null } ? Default : Option;
        if (spec.DecaySteps < scheduled)
        {
            Explain("steps", $"the rate is 0 after --decay-steps, so the rest of {scheduled:N0} would learn nothing");
            scheduled = spec.DecaySteps;
        }

        if (!(spec.MaxSteps < scheduled)) return scheduled;
        Explain("steps", $"--max-steps interrupts a schedule of {scheduled:N0}");
        return spec.MaxSteps;
    }

    /// <summary>The only place that rescales a recipe's learning rate.</summary>
    private double ChooseRate(string optimizer, int batch)
    {
        const string Name = "learning_rate";
        double rate = Pick(Name, spec.LearningRate, static recipe => recipe.LearningRate)!.Value;
        bool isDefault = spec.LearningRate is null;
        Hyperparameters tuned = Recipe.Settings;
        if (isDefault && Recipe.ContinuesModel) Change(rate / ContinuingDivisor, "--init-from");
        if (isDefault && Recipe.SmallestScaledBatch is { } smallest)
        {
            // A smaller batch takes more and noisier steps, each as long as before (the square-root rule of Malladi et al. 2022).
            double share = Math.Min(1, (double)Math.Max(batch, smallest) / tuned.BatchSize);
            Change(rate * Math.Sqrt(share), $"a batch below {tuned.BatchSize:N0}");
        }

        if (isDefault) Change(OptimizerChoice.LearningRateOf(optimizer, tuned with { LearningRate = rate }), optimizer);
        if (spec.ElasticBatch == "linear") Change(rate * layout.ElasticShare, "--elastic-batch");
        if (spec.ElasticBatch == "sqrt") Change(rate * Math.Sqrt(layout.ElasticShare), "--elastic-batch");
        if (isDefault && layout.RaisesAdamRate && OptimizerChoice.NormalizesGradients(optimizer))
        {
            Change(rate * LocalAdamRate.ComputeFactor(layout.DataWorkers), $"local steps on {layout.DataWorkers:N0} workers");
        }

        if (layout is { MayRaiseAdamRate: true, DataWorkers: > 1 } && OptimizerChoice.NormalizesGradients(optimizer))
        {
            Explain(Name, $"any local steps take {LocalAdamRate.ComputeFactor(layout.DataWorkers):G3} times as much");
        }

        return rate;

        void Change(double changed, string cause)
        {
            if (changed != rate) Explain(Name, $"times {changed / rate:G3} for {cause}");
            rate = changed;
        }
    }

    private int ChooseWarmup(long? steps)
    {
        int warmup = Pick("warmup_steps", spec.WarmupSteps, static recipe => recipe.WarmupSteps)!.Value;
        long? length = spec.DecaySteps ?? (Recipe.FitsWarmup ? steps : null);
        if (spec.WarmupSteps is not null || length is not { } end || end > warmup) return warmup;
        Explain("warmup_steps", $"a tenth of {(spec.DecaySteps is null ? "a short run" : "--decay-steps")}");
        return (int)(end / 10);
    }

    private string ChooseDecay()
    {
        sources["lr_decay"] = NameSource(spec.LrSchedule is not null, Recipe.Decay == choice.Usual.Decay);
        return spec.LrSchedule == RateSchedule.Constant ? ResolvedGroup.None : spec.LrSchedule ?? StoredRecipe.NameDecay(Recipe.Decay);
    }

    private int ChooseAccumulation(int batch)
    {
        const string Name = "gradient_accumulation";
        int share = layout.CountLargestShare(batch);
        int? given = spec.MicroBatches ?? spec.GradientAccumulation;
        // A pipeline takes a single micro-batch only from its own option.
        if (layout.PipelineStages is not null && spec is { MicroBatches: null, GradientAccumulation: 1 }) given = null;
        sources[Name] = given is null ? Default : Option;
        if (given > share) Explain(Name, $"a worker has only {Plural.Count(share, "sample")} of a batch");
        if (given is not null) return Math.Min(given.Value, share);
        int forPipeline = Math.Clamp(batch / layout.DataWorkers, 1, (MicroBatchesPerStage * layout.PipelineStages) ?? 1);
        int filled = layout.CountLargestShare(size.CountFilled(batch));
        int forMemory = ((filled - 1) / (layout.LargestMicroBatch ?? filled)) + 1;
        if (forMemory > forPipeline) Explain(Name, $"micro-batches of up to {layout.LargestMicroBatch:N0} save memory");
        else if (forPipeline > 1) Explain(Name, "to fill the pipeline");
        return Math.Max(forMemory, forPipeline);
    }

    private double? ChooseWeightDecay(string optimizer)
    {
        double? given = layout.ServerWeightDecay ?? spec.WeightDecay;
        double? decay = Pick("weight_decay", given, static recipe => recipe.WeightDecay);
        bool becomesPenalty = OptimizerChoice.DecouplesDecay(Recipe.Settings.Optimizer) && !OptimizerChoice.DecouplesDecay(optimizer);
        if (given is not null || !choice.FollowsData || !becomesPenalty) return decay;
        Explain("weight_decay", $"0, because the recipe's would be far too strong as an L2 penalty of {optimizer}");
        return 0;
    }

    /// <summary>Returns an option's value or else the recipe's, and records which it is.</summary>
    private T Pick<T>(string name, T given, Func<Hyperparameters, T> read)
    {
        T ofRecipe = read(Recipe.Settings);
        sources[name] = NameSource(given is not null, Equals(ofRecipe, read(choice.Usual.Settings)));
        if (sources[name] == Stored && choice.IsChosenForLink) sources[name] = "raised by --strategy auto";
        return given ?? ofRecipe;
    }

    public static string NameSource(bool isGiven, bool isUsual)
    {
        if (isGiven) return Option;
        return isUsual ? Default : Stored;
    }

    private void Explain(string name, string reason) =>
        sources[name] = sources[name] is Option or Default ? reason : $"{sources[name]}, {reason}";
}
