using Skein.Training.Compression;

namespace Skein.Jobs.Resolving.Plan;

/// <summary>The features that Muon cannot run, or with which it gives a worse model. A job with one takes the classic recipe.</summary>
/// <remarks>
/// A job also gets the classic recipe with another <c>--optimizer</c> than Muon, with <c>--init-from</c>, and when it resumes or repeats a
/// run that had that recipe. So does a classifier of fewer than 400 images, of two classes, or of images above 128×128 pixels.
/// Muon magnifies rounding errors. Between runs on different numbers of workers, a CNN's losses differ by several percent after 20 steps,
/// and those of <c>gpt-tiny</c> start to differ after 50. A detector's start to differ after about 15 steps, or 30 with AdamW.
/// </remarks>
internal static class MuonObstacles
{
    private const string Sparsity = "--sparsity", QuantizationAware = "--quantization-aware";

    // The other methods send most of a gradient only after many steps, and some of Muon's recipes have just 40.
    private static readonly string[] MildCompressions = ["none", "fp16", "bf16", "int8", "qsgd"];

    /// <summary>Returns a job's first obstacle, or null. <c>--optimizer muon</c> overrules all but a strategy's.</summary>
    public static string? Find(ValidatedJob job, Recipe muon)
    {
        if (job.Strategy.Traits.ObstacleToMuon is { } ofStrategy) return ofStrategy;
        if (job.Spec.Epochs > muon.MaxEpochs) return $"more than {muon.MaxEpochs} epochs on so little data";
        CompressionSpec? strong = job.Compression?.Rules.Specs.FirstOrDefault(static method => !MildCompressions.Contains(method.Name));
        if (strong is not null) return $"--compression {strong}";
        // Muon's recipes are tuned for a few large steps of the whole model, which leave pruning no time to recover.
        if (job.Spec.Has(Sparsity)) return Sparsity;
        return !muon.SuitsInt8 && job.Spec.Has(QuantizationAware) ? QuantizationAware : null;
    }
}
