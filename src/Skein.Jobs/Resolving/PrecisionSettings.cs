using Skein.Training;

namespace Skein.Jobs;

/// <summary>Reads <c>--precision</c>.</summary>
internal static class PrecisionSettings
{
    private const string MixedBFloat16 = "bf16-mixed", MixedFloat16 = "fp16-mixed";

    /// <summary>Returns the precision's name. float16 is only usable as mixed precision, so <c>fp16</c> means that.</summary>
    public static string Read(JobSpec spec) => spec.Precision == "fp16" ? MixedFloat16 : spec.Precision ?? "fp32";

    /// <summary>Returns the trainer's setting for a precision; null if it is not mixed.</summary>
    public static MixedPrecision? MixedOf(string precision) => precision switch
    {
        MixedBFloat16 => MixedPrecision.BFloat16,
        MixedFloat16 => MixedPrecision.Float16,
        _ => null,
    };

    /// <summary>Checks that the job can scale its loss, if it has to.</summary>
    /// <exception cref="UsageException">It cannot.</exception>
    public static void Check(TrainOptions asked, bool isInLockstep)
    {
        if (asked.Precision != MixedFloat16) return;
        string? obstacle = !isInLockstep ? "workers that do not share one gradient in every step"
            : asked.Compression is not null ? "--compression"
            : asked.Spec.DetectAnomaly ? "--detect-anomaly"
            : null;
        if (obstacle is null) return;
        throw new UsageException($"--precision {MixedFloat16} scales the loss, which does not work with {obstacle}: use {MixedBFloat16}");
    }
}
