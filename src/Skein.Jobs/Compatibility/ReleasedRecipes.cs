using Skein.Training.Compression;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>The rules by which released commands and their runs keep the recipe that they were written for.</summary>
/// <remarks>
/// A job also gets the classic recipe with another <c>--optimizer</c> than Muon, with <c>--init-from</c>, when it resumes or repeats a run
/// that had that recipe, and with tensor parallelism, parameter servers or backup workers. So does a classifier of fewer than 400 images,
/// of two classes, or of images above 128×128 pixels. Muon magnifies rounding errors. Between runs on different numbers of workers, a CNN's
/// losses differ by several percent after 20 steps, and those of <c>gpt-tiny</c> start to differ after 50. A detector's start to differ
/// after about 15 steps, or 30 with AdamW.
/// </remarks>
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
        if (spec.Epochs > muon.MaxEpochs) return $"more than {muon.MaxEpochs} epochs on so little data";
        if (spec.BatchSize < muon.SmallestBatch) return $"a --batch-size below {muon.SmallestBatch}";
        CompressionSpec? strong = job.Compression?.Rules.Specs.FirstOrDefault(static method => !MildCompressions.Contains(method.Name));
        if (strong is not null) return $"--compression {strong}";
        return ClassicOptions.FirstOrDefault(spec.Has);
    }
}
