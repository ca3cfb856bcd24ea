using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Chooses a network's <see cref="Recipe"/>: that of the run which the job repeats, or else the workload's.</summary>
internal static class RecipeChoice
{
    // A schedule in the user's code, which a run cannot store.
    private const string CustomDecay = "custom";

    private const string Group = "recipe", Optimizer = "optimizer";

    // With other values of these, a stored recipe is that of another problem.
    private static readonly string[] Problem =
    [
        "--target", "--task", "--ignore", "--column", "--window", "--tokenizer", "--context", "--packing", "--model-size", "--tokens",
        "--vocabulary",
    ];

    // Of these, it only matters whether they are set.
    private static readonly string[] Starts = ["--lora", "--init-from"];

    /// <summary>Returns the recipe before any option overrides it, and records it in <paramref name="values"/>.</summary>
    public static Recipe Choose(TrainOptions job, ResolvedValues values)
    {
        Recipe? preferred = ChoosePreferred(job);
        Recipe usual = preferred ?? FindClassic(job);
        Hyperparameters settings = usual.Settings;
        string?[] conditions = [.. ListConditions(job), preferred?.Settings.Optimizer];
        ResolvedGroup recipe = values.Open(Group, conditions);
        // A task may adapt its learning rate to the batch size that the user has set.
        ResolvedGroup rate = values.Open("rate", [.. conditions, job.HasOwnData ? $"{job.Spec.BatchSize}" : null]);
        string optimizer = recipe.Choose(Optimizer, settings.Optimizer);
        // Even as a default it binds the folds, which must train with the job's kind of recipe.
        if (job.Workload.PreferredRecipe is not null) recipe.Record(Optimizer, optimizer);
        settings = settings with
        {
            // Stored epochs would cut a budget short on a smaller corpus.
            Epochs = job.Spec.Tokens is null ? recipe.Choose("epochs", settings.Epochs) : settings.Epochs,
            BatchSize = recipe.Choose("batch-size", settings.BatchSize),
            Optimizer = optimizer,
            LearningRate = rate.Choose("learning-rate", OptimizerChoice.LearningRateOf(optimizer, settings)),
            WarmupSteps = recipe.Choose("warmup-steps", settings.WarmupSteps),
            WeightDecay = recipe.Choose("weight-decay", settings.WeightDecay),
            MaxGradientNorm = recipe.Choose("max-gradient-norm", settings.MaxGradientNorm),
        };
        int? patience = job.Data?.Splits?.Validation is null ? null : recipe.Choose("patience", usual.Patience);
        Recipe chosen = usual with { Settings = settings, Decay = ChooseDecay(recipe, usual.Decay), Patience = patience };
        if (preferred is null) return chosen;
        return chosen with
        {
            Settings = FitToBatch(settings, job),
            SampleBudget = usual.SampleBudget is null ? null : recipe.Choose("sample-budget", usual.SampleBudget),
        };
    }

    /// <summary>Returns the resolved values of a job's recipe alone, which bind no job with another model.</summary>
    public static string Format(TrainOptions job)
    {
        var values = new ResolvedValues();
        values.Follow(job.Resolved.Format());
        Choose(job, values);
        return values.Format();
    }

    /// <summary>Warns if a repeated recipe takes far more or fewer steps than the one that the job's data would get.</summary>
    public static void ReportMisfit(TrainOptions job)
    {
        const double MostRatio = 2;
        if (job is not { HasOwnData: true, Spec: { Resolved: not null, Epochs: null }, Recipe.Settings: { } repeated }) return;
        Hyperparameters usual = (ChoosePreferred(job) ?? FindClassic(job)).Settings;
        double ratio = CountSteps(repeated) / CountSteps(usual);
        if (ratio is >= 1 / MostRatio and <= MostRatio) return;
        NoticeLog.Raise(NoticeCode.ChangedSettings,
            $"this job repeats the resolved {Describe(repeated)}, but its data would get {Describe(usual)}, so it may train too "
            + $"{(ratio < 1 ? "little" : "long")}: pass those options, or remove 'resolved' and 'model' from the job file");

        double CountSteps(Hyperparameters settings) => settings.Epochs * Math.Ceiling((double)job.Data!.Rows / GetBatchSize(settings));

        string Describe(Hyperparameters settings) => $"--epochs {settings.Epochs} --batch-size {GetBatchSize(settings)}";

        int GetBatchSize(Hyperparameters settings) => job.Spec.BatchSize ?? settings.BatchSize;
    }

    private static Recipe? ChoosePreferred(TrainOptions job)
    {
        if (RecipePreference.Find(job) is not { } preferred) return null;
        string optimizer = preferred.Settings.Optimizer;
        // The checkpoint holds the state of the stored optimizer, whatever the other options are now.
        bool keepsOptimizer = job is { Resumed: not null, Spec.Optimizer: null };
        if (keepsOptimizer && job.Resolved.FindStored(Optimizer) is { } resumed) return resumed == optimizer ? preferred : null;
        bool repeatsClassic = job.Resolved.Peek(Group, ListConditions(job), Optimizer) is { } stored && stored != optimizer;
        return !repeatsClassic && RecipePreference.Suits(job, preferred) ? preferred : null;
    }

    private static Recipe FindClassic(TrainOptions job) =>
        new(job.Workload.DefaultsOf(job.Model), job.Workload.LearningRateSchedule, job.Data?.Splits?.Validation?.Patience);

    private static Hyperparameters FitToBatch(Hyperparameters settings, TrainOptions job)
    {
        if (job.Spec.BatchSize is not { } given) return settings;
        double growth = (double)given / settings.BatchSize;
        // A smaller batch takes more and noisier steps, each as long as before (the square-root rule of Malladi et al. 2022).
        if (growth <= 1) return settings with { LearningRate = settings.LearningRate * Math.Sqrt(growth) };

        // The recipe has no steps to spare.
        int mostEpochs = Math.Max(settings.Epochs, FindClassic(job).Settings.Epochs);
        return settings with { Epochs = (int)Math.Min(Math.Round(growth * settings.Epochs), mostEpochs) };
    }

    private static string?[] ListConditions(TrainOptions job)
    {
        // Defaults that have not seen the data yet must not replace those that have.
        string? stage = null;
        if (job is { Data: null, HasOwnData: true }) stage = "unread";
        if (job is { Task: NamedTask, Data.Splits.Fitted: not null }) stage = "loaded";
        return
        [
            job.Task.Name, ResolvedJob.IdentifyModel(job), stage, $"{DataRules.Of(job.Spec)}",
            .. Problem.SelectMany(name => JobOption.Get(name).ToArguments(job.Spec)),
            .. Starts.Where(job.Spec.Has),
            .. WorkloadSettings.Format(job.Network) ?? [],
        ];
    }

    private static Func<long, long, double>? ChooseDecay(ResolvedGroup recipe, Func<long, long, double>? usual)
    {
        string usualName = Recipe.Decays.FirstOrDefault(known => known.Value == usual).Key ?? CustomDecay;
        string name = recipe.Choose("lr-decay", usualName);
        return name == CustomDecay ? usual : Recipe.Decays[Usage.OneOf("lr-decay of --resolved", name, Recipe.Decays.Keys)];
    }
}
