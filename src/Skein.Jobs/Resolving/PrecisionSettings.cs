using Skein.Core;
using Skein.Training;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Reads <c>--precision</c> and <c>--tf32</c>.</summary>
internal static class PrecisionSettings
{
    public const string MixedBFloat16 = "bf16-mixed", MixedFloat16 = "fp16-mixed";

    /// <summary>The resolved value that holds the first loss scale of float16.</summary>
    public const string LossScaleName = "loss-scale";

    /// <summary>Returns the precision's name. float16 is only usable as mixed precision, so <c>fp16</c> means that.</summary>
    public static string Read(JobSpec spec) => spec.Precision == "fp16" ? MixedFloat16 : spec.Precision ?? "fp32";

    /// <summary>Returns the trainer's setting for a precision; null if it is not mixed.</summary>
    public static MixedPrecision? MixedOf(string precision) => precision switch
    {
        MixedBFloat16 => MixedPrecision.BFloat16,
        MixedFloat16 => MixedPrecision.Float16,
        _ => null,
    };

    /// <summary>Returns a job's setting, and records its first loss scale if it has one.</summary>
    public static MixedPrecision? ChooseMixed(ValidatedJob job, ResolvedGroup resolved)
    {
        MixedPrecision? mixed = MixedOf(job.Precision);
        if (job.Precision != MixedFloat16) return mixed;
        return mixed! with { InitialScale = resolved.Choose(LossScaleName, mixed.InitialScale) };
    }

    /// <summary>Returns the type in which a precision multiplies matrices.</summary>
    public static ScalarType FindProductType(string precision) => precision switch
    {
        "bf16" or MixedBFloat16 => ScalarType.BFloat16,
        MixedFloat16 => ScalarType.Float16,
        _ => ScalarType.Float32,
    };

    /// <summary>Returns the precision that uses a GPU's tensor cores, if it has any. An unknown card counts as a recent one.</summary>
    public static string ChooseFastest(GpuCard? card) => card switch
    {
        null or { HasBFloat16: true } => MixedBFloat16,
        { HasTensorCores: true } => MixedFloat16,
        _ => "fp32",
    };

    /// <summary>Applies <c>--tf32</c> to this process, until the result is disposed.</summary>
    public static IDisposable? AllowTf32(ValidatedJob asked) => asked.Spec.Tf32 && asked.Device != "cpu" ? AllowTf32() : null;

    /// <summary>Allows TensorFloat-32 in this process's matrix products, until the result is disposed.</summary>
    public static IDisposable? AllowTf32()
    {
        if (backends.cuda.matmul.allow_tf32) return null;
        backends.cuda.matmul.allow_tf32 = true;
        return new OnDispose(static () => backends.cuda.matmul.allow_tf32 = false);
    }

    /// <summary>Reports a precision that does not suit the device. Call it after <see cref="AllowTf32(ValidatedJob)"/>.</summary>
    public static void RaiseNotices(ValidatedJob asked)
    {
        if (asked.Device == "cpu")
        {
            if (asked.Spec.Tf32) NoticeLog.Raise(NoticeCode.UnusedOption, "--tf32 has no effect without --device cuda");
            return;
        }

        GpuCard? card = DeviceChoice.FindCard(asked.Device);
        bool canScaleLoss = FindObstacle(asked) is null;
        foreach (Notice notice in Judge(asked.Precision, backends.cuda.matmul.allow_tf32, card, canScaleLoss)) NoticeLog.Raise(notice);
    }

    /// <summary>Returns the notices about a precision on a GPU. An unknown card counts as a recent one.</summary>
    internal static IEnumerable<Notice> Judge(string precision, bool allowsTf32, GpuCard? card, bool canScaleLoss)
    {
        const string Unused = "matrix products run in float32, which leaves the GPU's tensor cores unused: pass --precision";
        if (card is null or { HasBFloat16: true })
        {
            if (precision == "fp32" && !allowsTf32) yield return new(NoticeCode.UnusedTensorCores, $"{Unused} {MixedBFloat16} or --tf32");
            yield break;
        }

        if (allowsTf32) yield return new(NoticeCode.UnusedOption, $"--tf32 has no effect on this GPU ({card}): it needs 8.0 or later");
        bool gainsFromFloat16 = card.HasTensorCores && canScaleLoss;
        if (precision == "fp32" && gainsFromFloat16) yield return new(NoticeCode.UnusedTensorCores, $"{Unused} {MixedFloat16}");
        if (precision is "bf16" or MixedBFloat16)
        {
            string better = gainsFromFloat16 ? MixedFloat16 : "fp32";
            yield return new(NoticeCode.EmulatedPrecision,
                $"this GPU ({card}) only emulates bfloat16, which is slow and needs more memory for attention: pass --precision {better}");
        }
    }

    /// <summary>Checks that the job can scale its loss, if it has to.</summary>
    /// <exception cref="UsageException">It cannot.</exception>
    public static void Check(ValidatedJob asked)
    {
        if (asked.Precision != MixedFloat16) return;
        string? obstacle = FindObstacle(asked);
        if (obstacle is null) return;
        throw new UsageException($"--precision {MixedFloat16} scales the loss, which does not work with {obstacle}: use {MixedBFloat16}");
    }

    /// <summary>Returns the setting that rules out loss scaling; null if there is none.</summary>
    private static string? FindObstacle(ValidatedJob asked)
    {
        if (!asked.Strategy.Traits.StepsInLockstep) return "workers that do not share one gradient in every step";
        if (asked.Compression is not null) return "--compression";
        return asked.Spec.DetectAnomaly ? "--detect-anomaly" : null;
    }
}
