using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Pretraining;

/// <summary>The defaults of pretraining: Muon, or AdamW for a job that cannot use it. benchmarks/pretraining.py measures them.</summary>
internal static class PretrainingRecipe
{
    /// <summary>The compute-optimal ratio (Hoffmann et al. 2022, "Training compute-optimal large language models").</summary>
    public const int TokensPerParameter = 20;

    // So many repetitions are nearly as good as new text (Muennighoff et al. 2023, "Scaling data-constrained language models").
    private const int MostEpochs = 4;

    // A larger model gets lower rates.
    private const double TunedParameters = 400_000;

    private const int MostWarmup = 100;

    // In windows. The batch ignores the budget, which a resumed run may raise.
    private const int LargeCorpus = 250_000;

    public static Hyperparameters Classic { get; } =
        new(Epochs: 1, BatchSize: 24, Optimizer: "adamw", LearningRate: 4e-3, WeightDecay: 0.1) { MaxGradientNorm = 1 };

    public static Recipe Preferred { get; } = new(
        Classic with { Optimizer = "muon", LearningRate = 0.026, WarmupSteps = 5, WeightDecay = 0.05 },
        Recipe.TaperedTrapezoid,
        Patience: null);

    /// <summary>Returns a workload with the recipes for its model and its training split.</summary>
    /// <param name="workload">The workload, fitted to its data.</param>
    /// <param name="model">Its model.</param>
    /// <param name="tokens">The budget; null for whole epochs.</param>
    /// <exception cref="ArgumentException">The budget is more epochs than a trainer counts.</exception>
    public static Workload Apply(Workload workload, PretrainedModel model, long? tokens)
    {
        TrainingLength length = workload.Length!;
        double tokensPerSample = workload.TokensPerSample!.Value;
        if (tokens is not null) length = length with { Budget = (long)Math.Max(1, Math.Round(tokens.Value / tokensPerSample)) };
        int epochs = CountEpochs(length, optimalSamples: TokensPerParameter * model.Config.CountParameters() / tokensPerSample);
        int batchSize = length.EpochSamples < LargeCorpus ? Classic.BatchSize : 2 * Classic.BatchSize;
        long steps = (length.Budget ?? (long)epochs * length.EpochSamples) / batchSize;
        double smallness = Math.Min(2, TunedParameters / model.Config.CountParameters());

        Hyperparameters classic = Classic with
        {
            Epochs = epochs,
            BatchSize = batchSize,
            LearningRate = Classic.LearningRate * Math.Pow(smallness, 0.4),
            WarmupSteps = (int)Math.Min(MostWarmup, steps / 10),
        };
        Hyperparameters preferred = Preferred.Settings with
        {
            Epochs = epochs,
            BatchSize = batchSize,
            LearningRate = Preferred.Settings.LearningRate * Math.Pow(smallness, 0.25),
        };
        return workload with
        {
            Length = length,
            EstimateMemory = use => workload.EstimateMemory!(use with { Samples = Math.Min(use.Samples, length.EpochSamples) }),
            Defaults = classic,
            LearningRateSchedule = Recipe.Trapezoid,
            PreferredRecipe = _ => Preferred with { Settings = preferred },
        };
    }

    /// <summary>Returns a note if a budget repeats the corpus too often to be of use.</summary>
    public static Notice[] NoteRepetitions(Workload fitted) => fitted.Defaults.Epochs <= MostEpochs ? [] :
    [
        new(NoticeCode.OptionEffect,
            $"--tokens takes {fitted.Defaults.Epochs:N0} epochs, but more than {MostEpochs} teach little, and training stops once the "
            + "validation loss no longer falls: add text"),
    ];

    private static int CountEpochs(TrainingLength length, double optimalSamples)
    {
        if (length.Budget is not { } budget) return (int)Math.Clamp(Math.Round(optimalSamples / length.EpochSamples), 1, MostEpochs);
        long epochs = ((budget - 1) / length.EpochSamples) + 1;
        return epochs <= int.MaxValue ? (int)epochs : throw new ArgumentException($"--tokens takes {epochs:N0} epochs: pass fewer");
    }
}
