using Skein.Training.Compression;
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
        // Muon's recipes are tuned for a few large steps of the whole model, which leave pruning no time to recover.
        "--sparsity", "--lora",
        // After Muon's steps, a detector's int8 export was further from its model.
        "--quantization-aware",
    ];

    // The other methods send most of a gradient only after many steps, and some of Muon's recipes have just 40.
    private static readonly string[] MildCompressions = ["none", "fp16", "bf16", "int8", "qsgd"];

    /// <summary>Returns the option that selects the classic recipe for a job, or null.</summary>
    public static string? FindClassicOption(ValidatedJob job, Recipe muon)
    {
        JobSpec spec = job.Spec;
        if (spec.Epochs > muon.MostEpochs) return $"more than {muon.MostEpochs} epochs on so little data";
        if (spec.BatchSize < muon.SmallestBatch) return $"a --batch-size below {muon.SmallestBatch}";
        CompressionSpec? strong = job.Compression?.Rules.Specs.FirstOrDefault(static method => !MildCompressions.Contains(method.Name));
        if (strong is not null) return $"--compression {strong}";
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
