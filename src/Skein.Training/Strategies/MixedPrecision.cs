using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Automatic mixed precision (Micikevicius et al. 2018, "Mixed precision training"): parameters, gradients and optimizer state stay in
/// float32, while the forward passes of training run under <see cref="Autocast"/>. A trainer's evaluations on a GPU do so
/// too. All other evaluations, and predictions, run in float32.
/// </summary>
public sealed record MixedPrecision
{
    private MixedPrecision(ScalarType type) => Type = type;

    /// <summary>bfloat16, which has the range of float32 and needs no loss scaling.</summary>
    public static MixedPrecision BFloat16 { get; } = new(ScalarType.BFloat16);

    /// <summary>
    /// float16 with dynamic loss scaling, like PyTorch's <c>GradScaler</c>: a step whose gradients overflow on any rank is skipped on all
    /// ranks, and halves the scale. It needs a strategy that synchronizes uncompressed gradients in every step.
    /// </summary>
    /// <remarks>
    /// Gradients are unscaled before clipping. The scale is checkpointed and logged as <c>loss_scale</c>, and a run's summary counts
    /// <c>skipped_steps</c>. A loss that is itself NaN or infinite still ends the run.
    /// </remarks>
    public static MixedPrecision Float16 { get; } = new(ScalarType.Float16);

    /// <summary>The type in which matrix products and convolutions run.</summary>
    public ScalarType Type { get; }

    /// <summary>The first loss scale of float16, from 1 to 2^64. Default 65,536.</summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is out of range.</exception>
    public double InitialScale
    {
        get;
        init => field = value is >= 1 and <= LossScaler.MaxScale
            ? value
            : throw new ArgumentOutOfRangeException(nameof(InitialScale), value, "the loss scale must be between 1 and 2^64");
    } = 65536;

    /// <summary>The number of steps without an overflow after which the loss scale doubles, 1 or more. Default 2,000.</summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is less than 1.</exception>
    public int GrowthInterval
    {
        get;
        init
        {
            ArgumentOutOfRangeException.ThrowIfLessThan(value, 1, nameof(GrowthInterval));
            field = value;
        }
    } = 2000;
}
