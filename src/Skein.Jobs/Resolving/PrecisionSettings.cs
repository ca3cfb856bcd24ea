using Skein.Core;
using Skein.Jobs.Resolving.Plan;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Jobs.Resolving;

/// <summary>Reads <c>--precision</c> or chooses its default, and reads <c>--tf32</c>.</summary>
/// <remarks>
/// <para>
/// Tables, <c>digits</c>, custom models, and jobs with <c>--tf32</c> or <c>--quantization-aware</c> default to float32 on any GPU. A
/// resumed run keeps its default, the resolved value <c>precision</c>. On a CPU or a card without bfloat16, it warns and continues in
/// float32, as does an elastic job that such a card joins.
/// </para>
/// <para>
/// Under LoRA, <c>fp32</c> also multiplies a bfloat16 base in float32, and the bfloat16 precisions also apply to the frozen base and its
/// adapters. A program with its own trainer gets TensorFloat-32 from <c>torch.backends.cuda.matmul.allow_tf32</c>, which cuDNN's
/// convolutions and recurrent layers follow.
/// </para>
/// </remarks>
internal static class PrecisionSettings
{
    public const string Float32 = "fp32", MixedBFloat16 = "bf16-mixed", MixedFloat16 = "fp16-mixed";

    /// <summary>The resolved value that holds the first loss scale of float16.</summary>
    public const string LossScaleName = "loss-scale";

    private const string Name = "precision";

    /// <summary>Returns the precision's name.</summary>
    public static string Read(JobSpec spec) => spec.Precision ?? Float32;

    /// <summary>Returns the precision of a job on GPUs, and records a default that depends on them.</summary>
    public static GpuChoice Choose(PreparedJob job, ResolvedGroup resolved)
    {
        if (job.Spec.Precision is not null) return new(Read(job.Spec), PlanBuilder.Option);
        if (!PrefersBFloat16(job)) return new(Float32, PlanBuilder.Default);
        string usual = resolved.Choose(Name, MixedBFloat16);
        GpuChoice choice = usual != MixedBFloat16 ? new(Float32, PlanBuilder.Stored)
            : job.GpuLimits.WhyNotBFloat16 is { } obstacle ? new(Float32, obstacle)
            : new(MixedBFloat16, PlanBuilder.Default);
        resolved.Record(Name, choice.Value);
        return choice;
    }

    /// <summary>Returns the reason why this worker keeps its job from taking bfloat16 by default; null if there is none.</summary>
    public static string? FindWorkerObstacle(PreparedJob job, GpuCard? card, int rank)
    {
        if (job.Precision != MixedBFloat16) return $"rank {rank} trains in {job.Precision}";
        return card is { HasBFloat16: false } ? $"the GPU of rank {rank} ({card}) has no bfloat16" : null;
    }

    /// <summary>Returns the default precision that a resumed run has recorded; null if there is none.</summary>
    public static string? FindResumed(PreparedJob job) => job.Continued is null ? null : job.Resolved.FindStored(Name);

    /// <summary>Reports that a run leaves its default precision. Mixed precision has float32 weights, so it loses nothing.</summary>
    public static void ReportChange(PreparedJob job, string? earlier)
    {
        if (earlier is null || earlier == job.Precision || job.Spec.Precision is not null) return;
        NoticeLog.Raise(NoticeCode.ChangedSettings,
            $"the run has trained in {earlier}, but continues in {job.Precision}, the default for its present devices and options");
    }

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
        _ => Float32,
    };

    /// <summary>Applies <c>--tf32</c> to this process, until the result is disposed.</summary>
    public static IDisposable? AllowTf32(ValidatedJob asked)
    {
        if (!asked.Spec.Tf32 || asked.Device == "cpu" || backends.cuda.matmul.allow_tf32) return null;
        backends.cuda.matmul.allow_tf32 = true;
        return new OnDispose(static () => backends.cuda.matmul.allow_tf32 = false);
    }

    /// <summary>Reports a precision that does not suit the device. Call it after <see cref="AllowTf32"/>.</summary>
    public static void RaiseNotices(PreparedJob asked)
    {
        if (asked.Device == "cpu")
        {
            if (asked.Spec.Tf32) NoticeLog.Raise(NoticeCode.UnusedOption, "--tf32 has no effect without --device cuda");
            return;
        }

        GpuCard? card = asked.GpuLimits.OldestCard;
        bool canScaleLoss = FindObstacle(asked) is null;
        foreach (Notice notice in Judge(asked.Precision, backends.cuda.matmul.allow_tf32, card, canScaleLoss)) NoticeLog.Raise(notice);
    }

    /// <summary>Returns the notices about a precision on a GPU. An unknown card counts as a recent one.</summary>
    internal static IEnumerable<Notice> Judge(string precision, bool allowsTf32, GpuCard? card, bool canScaleLoss)
    {
        const string Unused = "matrix products run in float32, which leaves the GPU's tensor cores unused: pass --precision";
        if (card is null or { HasBFloat16: true })
        {
            if (precision == Float32 && !allowsTf32) yield return new(NoticeCode.FasterPrecision, $"{Unused} {MixedBFloat16} or --tf32");
            yield break;
        }

        if (allowsTf32) yield return new(NoticeCode.UnusedOption, $"--tf32 has no effect on this GPU ({card}): it needs 8.0 or later");
        bool gainsFromFloat16 = card.HasTensorCores && canScaleLoss;
        if (precision == Float32 && gainsFromFloat16) yield return new(NoticeCode.FasterPrecision, $"{Unused} {MixedFloat16}");
        if (precision is "bf16" or MixedBFloat16)
        {
            string better = gainsFromFloat16 ? MixedFloat16 : Float32;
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
        if (obstacle is not null) throw RefuseLossScaling(obstacle);
    }

    /// <summary>Returns the error for float16 together with a setting that rules out loss scaling.</summary>
    public static UsageException RefuseLossScaling(string obstacle) =>
        new($"--precision {MixedFloat16} scales the loss, which does not work with {obstacle}: use {MixedBFloat16}");

    // --tf32 asks for float32 products, and bfloat16 is too coarse to imitate the rounding of 8-bit integers.
    private static bool PrefersBFloat16(ValidatedJob job) =>
        job is { Task.Traits.PrefersBFloat16: true, Spec: { Tf32: false, QuantizationAware: false } }
        && job.StrategyKind.Accepts("--precision");

    /// <summary>Returns the setting that rules out loss scaling; null if there is none.</summary>
    private static string? FindObstacle(ValidatedJob asked)
    {
        if (!asked.Strategy.Traits.StepsInLockstep) return "workers that do not share one gradient in every step";
        if (asked.Compression is not null) return "--compression";
        return asked.Spec.DetectAnomaly ? "--detect-anomaly" : null;
    }
}
