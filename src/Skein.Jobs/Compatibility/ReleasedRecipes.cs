using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>The rules by which released commands and their runs keep the recipe that they were written for.</summary>
internal static class ReleasedRecipes
{
    /// <summary>The options that select the classic recipe, unless the job has <c>--optimizer muon</c>.</summary>
    public static IReadOnlyList<string> ClassicOptions { get; } =
    [
        // Their values were chosen for the classic optimizer.
        "--learning-rate", "--lr-schedule", "--warmup-steps",
        // Muon's recipes are tuned for a few large, exact steps of the whole model.
        "--compression", "--partition", "--local-steps", "--functions", "--elastic-batch", "--sparsity", "--quantization-aware", "--lora",
    ];

    /// <summary>Returns the option that selects the classic recipe for a job, or null.</summary>
    public static string? FindClassicOption(ValidatedJob job, Recipe muon)
    {
        JobSpec spec = job.Compression is null ? job.Spec with { Compression = null } : job.Spec;
        if (spec.Epochs > muon.MostEpochs) return $"more than {muon.MostEpochs} epochs on so little data";
        if (spec.BatchSize < muon.SmallestBatch) return $"a --batch-size below {muon.SmallestBatch}";
        return ClassicOptions.FirstOrDefault(spec.Has);
    }

    /// <summary>Returns whether version 0.3.0 has stored a classic recipe's rate after scaling it to this <c>--batch-size</c>.</summary>
    public static bool HasRateOfGivenBatch(ResolvedValues values, string?[] conditions, JobSpec spec) =>
        spec.BatchSize is { } given && values.HasStored("rate", [.. conditions, $"{given}"]);

    /// <summary>Returns the recipe of the releases whose parameter servers had neither AdamW nor clipping.</summary>
    public static RecipeChoice ReduceForServers(RecipeChoice choice, JobSpec spec)
    {
        Hyperparameters settings = choice.Recipe.Settings with { MaxGradientNorm = null };
        bool usesAdam = choice.FollowsData && settings.Optimizer == "adamw" && spec is { Optimizer: null, ServerOptimizer: null };
        if (usesAdam) settings = settings with { Optimizer = "adam", WeightDecay = 0 };
        return choice with { Recipe = choice.Recipe with { Settings = settings } };
    }
}
