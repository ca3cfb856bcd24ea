using Skein.Core;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Reads <c>--precision</c> and <c>--tf32</c>.</summary>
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

    /// <summary>Applies <c>--tf32</c> to this process, until the result is disposed.</summary>
    public static IDisposable? AllowTf32(TrainOptions asked)
    {
        if (!asked.Spec.Tf32 || asked.Device == "cpu" || backends.cuda.matmul.allow_tf32) return null;
        backends.cuda.matmul.allow_tf32 = true;
        return new OnDispose(static () => backends.cuda.matmul.allow_tf32 = false);
    }

    /// <summary>Reports a GPU's unused tensor cores, or <c>--tf32</c> without a GPU. Call it after <see cref="AllowTf32"/>.</summary>
    public static void RaiseNotices(TrainOptions asked)
    {
        if (asked.Device == "cpu")
        {
            if (asked.Spec.Tf32) NoticeLog.Raise(NoticeCode.UnusedOption, "--tf32 has no effect without --device cuda");
        }
        else if (asked.Precision == "fp32" && !backends.cuda.matmul.allow_tf32)
        {
            NoticeLog.Raise(NoticeCode.UnusedTensorCores,
                $"matrix products run in float32, which leaves the GPU's tensor cores unused: pass --precision {MixedBFloat16} or --tf32");
        }
    }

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
