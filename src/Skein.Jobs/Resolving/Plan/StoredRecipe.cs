using System.Globalization;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Resolving.Plan;

/// <summary>Keeps a recipe in a job's <see cref="ResolvedValues"/>, so that its run resumes and repeats after a default changes.</summary>
internal sealed class StoredRecipe
{
    private const string Group = "recipe", Optimizer = "optimizer", SampleBudget = "sample-budget";

    // A schedule in the user's code, which a run cannot store.
    private const string CustomDecay = "custom";

    // With other values of these, a stored recipe is that of another problem.
    private static readonly string[] Problem =
    [
        "--target", "--task", "--ignore", "--column", "--window", "--tokenizer", "--context", "--packing", "--model-size", "--tokens",
        "--vocabulary",
    ];

    // Of these, it only matters whether they are set.
    private static readonly string[] Starts = ["--lora", "--init-from"];

    private readonly ResolvedGroup stored;
    private readonly bool hasBudget;

    public StoredRecipe(ValidatedJob job, ResolvedValues values, bool isMuon)
    {
        string?[] conditions = [.. ListConditions(job), isMuon ? OptimizerChoice.MuonName : null];
        // A run keeps its batch and its rate when it is resumed with another budget.
        bool hadMuon = values.FindStored(Optimizer) == OptimizerChoice.MuonName;
        bool continues = job.Resumed is not null && job.Task.Traits.Options.Contains("--tokens") && hadMuon == isMuon;
        stored = continues ? values.Continue(Group, conditions) : values.Open(Group, conditions);
        hasBudget = job.Spec.Tokens is not null;
    }

    /// <summary>Returns the optimizer of the run that a job resumes, unless the job names one; or null.</summary>
    public static string? FindResumedOptimizer(ValidatedJob job) =>
        job is { Resumed: not null, Spec.Optimizer: null } ? job.Resolved.FindStored(Optimizer) : null;

    public static bool RepeatsClassic(ValidatedJob job) =>
        job.Resolved.Peek(Group, ListConditions(job), Optimizer) is not (null or OptimizerChoice.MuonName);

    /// <summary>Returns the resolved values of a job's recipe alone, which bind no job with another model.</summary>
    public static string Format(ValidatedJob job)
    {
        var values = new ResolvedValues();
        values.Follow(job.Resolved.Format());
        _ = RecipeChoice.Choose(job, values);
        return values.Format();
    }

    public static string NameDecay(Func<long, long, double>? decay) =>
        Recipe.Decays.FirstOrDefault(known => known.Value == decay).Key ?? CustomDecay;

    /// <summary>Returns a recipe with the stored values in place of its own, and records the result.</summary>
    public Recipe Resolve(Recipe usual)
    {
        // A run whose batch was enlarged has a budget that its usual recipe may lack.
        bool hasSampleBudget = usual.SampleBudget is not null || stored.Find(SampleBudget) is not null;
        return usual with
        {
            Settings = ResolveSettings(usual.Settings),
            Decay = ResolveDecay(usual.Decay),
            SampleBudget = hasSampleBudget ? stored.Choose(SampleBudget, usual.SampleBudget) : null,
            SmallestScaledBatch = usual.SmallestScaledBatch is null ? null : stored.Choose("scaled-from", usual.SmallestScaledBatch),
            ContinuesModel = usual.ContinuesModel && stored.Choose("lowers-rate", true),
        };
    }

    /// <summary>Returns the batch size with which the job's run began, given its current one, and records it.</summary>
    public int ResolveFirstBatch(ValidatedJob job, int current)
    {
        const string Name = "length-for";
        string? text = job.Continued is null ? null : stored.Find(Name);
        int first = int.TryParse(text, CultureInfo.InvariantCulture, out int earlier) && earlier > 0 ? earlier : current;
        stored.Record(Name, $"{first}");
        return first;
    }

    public int? ResolvePatience(int? usual) => stored.Choose("patience", usual);

    private Hyperparameters ResolveSettings(Hyperparameters usual)
    {
        string optimizer = stored.Choose(Optimizer, usual.Optimizer);
        // Even as a default it binds the folds, which must train with the job's kind of recipe.
        stored.Record(Optimizer, optimizer);
        return usual with
        {
            // Stored epochs would cut a budget short on a smaller corpus.
            Epochs = hasBudget ? usual.Epochs : stored.Choose("epochs", usual.Epochs),
            BatchSize = stored.Choose("batch-size", usual.BatchSize),
            Optimizer = optimizer,
            LearningRate = stored.Choose("learning-rate", OptimizerChoice.LearningRateOf(optimizer, usual)),
            WarmupSteps = stored.Choose("warmup-steps", usual.WarmupSteps),
            WeightDecay = stored.Choose("weight-decay", usual.WeightDecay),
            MaxGradientNorm = stored.Choose("max-gradient-norm", usual.MaxGradientNorm),
        };
    }

    private Func<long, long, double>? ResolveDecay(Func<long, long, double>? usual)
    {
        string name = stored.Choose("lr-decay", NameDecay(usual));
        return name == CustomDecay ? usual : Recipe.Decays[Usage.OneOf("lr-decay of 'resolved'", name, Recipe.Decays.Keys)];
    }

    private static string?[] ListConditions(ValidatedJob job)
    {
        // Defaults that have not seen the data yet must not replace those that have.
        string? stage = null;
        if (job is not PreparedJob && job.HasOwnData) stage = "unread";
        if (job is PreparedJob { Task: NamedTask, Data.Splits.Fitted: not null }) stage = "loaded";
        return
        [
            job.Task.Name, ResolvedJob.IdentifyModel(job), stage, $"{DataRules.Of(job.Spec)}",
            .. Problem.SelectMany(name => JobOption.Get(name).ToArguments(job.Spec)),
            .. Starts.Where(job.Spec.Has),
            .. WorkloadSettings.Format(job.Network) ?? [],
        ];
    }
}
