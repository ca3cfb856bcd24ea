using Skein.Jobs.Workers;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Jobs.Resolving;

/// <summary>The value of an option whose default depends on the GPUs.</summary>
/// <param name="Value">The value.</param>
/// <param name="Source">Its entry in <see cref="TrainingPlan.Sources"/>.</param>
internal sealed record GpuChoice(string Value, string Source);

/// <summary>What rules out the defaults for GPUs on a job's workers. Until these have met, nothing does.</summary>
/// <param name="WhyNotBFloat16">The reason for float32, or null.</param>
/// <param name="WhyNotNccl">The reason for the host backend, or null.</param>
/// <param name="OldestCard">The card of the lowest compute capability; null if none is known.</param>
internal sealed record GpuLimits(string? WhyNotBFloat16 = null, string? WhyNotNccl = null, GpuCard? OldestCard = null);

/// <summary>
/// Resolves a network's precision and backend. That needs no GPU, so plans have the defaults of recent cards, which the workers'
/// <see cref="GpuAgreement"/> may lower.
/// </summary>
internal static class GpuSettings
{
    /// <summary>Returns the job with the choices that follow from its options, its stored values and its <see cref="GpuLimits"/>.</summary>
    public static PreparedJob Choose(PreparedJob job)
    {
        ResolvedGroup resolved = job.Data.Options.Resolved;
        if (job.Device != "cpu")
        {
            job = job with { GpuPrecision = PrecisionSettings.Choose(job, resolved), GpuBackend = BackendSettings.Choose(job, resolved) };
        }

        return job with { MixedPrecision = PrecisionSettings.ChooseMixed(job, resolved) };
    }

    /// <summary>Returns a job's plan with those choices, if it trains on GPUs.</summary>
    public static TrainingPlan AddTo(TrainingPlan plan, PreparedJob job)
    {
        if (job.GpuPrecision is not { } precision) return plan;
        OrderedDictionary<string, string> sources = new(plan.Sources) { ["precision"] = precision.Source };
        if (job.GpuBackend is { } backend) sources["backend"] = backend.Source;
        bool namesPrecision = job.Spec.Precision is null && precision.Value != PrecisionSettings.Float32;
        return plan with
        {
            Precision = precision.Value,
            Backend = job.GpuBackend?.Value,
            Sources = sources,
            Arguments = namesPrecision ? [.. plan.Arguments, "--precision", precision.Value] : plan.Arguments,
        };
    }
}
