namespace Skein.Workloads.Pretraining;

/// <summary>
/// The defaults of pretraining: Muon, or AdamW for a job that cannot use it. benchmarks/language/pretraining.py measures them.
/// </summary>
internal static class PretrainingRecipe
{
    /// <summary>The compute-optimal ratio (Hoffmann et al. 2022, "Training compute-optimal large language models").</summary>
    public const int TokensPerParameter = 20;

    // So many repetitions are nearly as good as new text (Muennighoff et al. 2023, "Scaling data-constrained language models").
    public const int MaxEpochs = 4;

    // A larger model gets lower rates.
    private const double TunedParameters = 400_000;

    // So does a longer run.
    private const double TunedSteps = 250;

    private const int MaxShortWarmup = 100;
    private const double MuonRate = 0.026;

    // In windows.
    private const int LargeCorpus = 250_000;

    public static Hyperparameters Classic { get; } =
        new(Epochs: 1, BatchSize: 24, Optimizer: "adamw", LearningRate: 4e-3, WeightDecay: 0.1) { MaxGradientNorm = 1 };

    /// <summary>Returns a workload with the recipes for its model and its training split.</summary>
    /// <param name="workload">The workload, fitted to its data.</param>
    /// <param name="tokens">The budget; null for whole epochs.</param>
    public static Workload Apply(Workload workload, long? tokens)
    {
        JobSize size = workload.Size with { Tokens = tokens };
        return workload with
        {
            Size = size,
            EstimateMemory = use =>
                workload.EstimateMemory!(use.HasFullBatches ? use : use with { Samples = (int)Math.Min(use.Samples, size.Samples) }),
            Defaults = Choose(size).Classic.Settings,
            Recipes = (_, job) => Choose(job) with { SplitsExactly = true },
        };
    }

    public static ModelRecipes Choose(JobSize size)
    {
        int epochs = CountEpochs(size);
        long samples = size.Budget ?? epochs * size.Samples;
        int? grown = PretrainingBatch.Grow(size.Tokens ?? samples * size.TokensPerSample!.Value, size);
        int batchSize = grown ?? (size.Samples < LargeCorpus ? Classic.BatchSize : 2 * Classic.BatchSize);
        Hyperparameters shared = Classic with { Epochs = epochs, BatchSize = batchSize };
        double smallness = Math.Min(2, TunedParameters / size.Parameters);
        long steps = samples / batchSize;
        return grown is null ? ChooseShort(shared, steps, smallness) : ChooseLong(shared, steps, smallness);
    }

    /// <summary>Returns a note if a budget repeats the corpus too often to be of use.</summary>
    public static Notice[] NoteRepetitions(Workload fitted) => fitted.Defaults.Epochs <= MaxEpochs ? [] :
    [
        new(NoticeCode.UnsuitableOption,
            $"--tokens takes {fitted.Defaults.Epochs:N0} epochs, but more than {MaxEpochs} teach little, and training stops once the "
            + "validation loss no longer falls: add text"),
    ];

    private static ModelRecipes ChooseShort(Hyperparameters shared, long steps, double smallness)
    {
        Hyperparameters classic = shared with
        {
            LearningRate = shared.LearningRate * Math.Pow(smallness, 0.4),
            WarmupSteps = (int)Math.Min(MaxShortWarmup, steps / 10),
        };
        double rate = MuonRate * Math.Pow(smallness, 0.25);
        Hyperparameters muon = shared with { Optimizer = "muon", LearningRate = rate, WarmupSteps = 5, WeightDecay = 0.05 };
        return new(new Recipe(classic, Recipe.Trapezoid), new Recipe(muon, Recipe.TaperedTrapezoid));
    }

    // Over a million steps, the taper would leave almost nothing of the rate, so a long run holds a lower one instead. The exponents lead
    // from the tuned rates to the published ones: for 7B parameters on a trillion tokens, both optimizers get about Llama's 0.0003.
    private static ModelRecipes ChooseLong(Hyperparameters shared, long steps, double smallness)
    {
        shared = shared with { WarmupSteps = Recipe.CountLongWarmup(steps) };
        Hyperparameters classic = shared with { LearningRate = shared.LearningRate * Math.Pow(smallness, 0.25) };
        double rate = MuonRate * Math.Pow(smallness * TunedSteps / steps, 0.25);
        Hyperparameters muon = shared with { Optimizer = "muon", LearningRate = rate };
        return new(new Recipe(classic, Recipe.Trapezoid), new Recipe(muon, Recipe.Trapezoid));
    }

    private static int CountEpochs(JobSize size)
    {
        if (size.Budget is { } budget) return (int)Math.Min(((budget - 1) / size.Samples) + 1, int.MaxValue);
        double optimalSamples = TokensPerParameter * size.Parameters / size.TokensPerSample!.Value;
        return (int)Math.Clamp(Math.Round(optimalSamples / size.Samples), 1, MaxEpochs);
    }
}
