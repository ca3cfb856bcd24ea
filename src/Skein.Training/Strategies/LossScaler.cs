using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>
/// The dynamic loss scale of float16 training. It depends only on the norm of the synchronized gradient, which all ranks share, so they
/// agree on every skipped step without further messages.
/// </summary>
internal sealed class LossScaler(MixedPrecision options)
{
    public const double LargestScale = 18446744073709551616d;

    // Gradients that still overflow at this scale would be useless in float32 too.
    private const double SmallestScale = 1.0 / 65536;

    private long stepsSinceChange;

    /// <summary>The factor of the loss in the next backward pass.</summary>
    public double Scale { get; private set; } = options.InitialScale;

    /// <summary>The number of steps skipped since training began.</summary>
    public long SkippedSteps { get; private set; }

    /// <summary>Checks that all ranks of a strategy see the same gradient in every step.</summary>
    /// <exception cref="NotSupportedException">They do not.</exception>
    public static void CheckSupport(Strategy strategy)
    {
        while (strategy.NestedStrategy is { } inner) strategy = inner;
        string? obstacle = null;
        // Error feedback would carry one step's scale into the next.
        if (strategy.Traits.CompressesGradients) obstacle = "gradients are compressed";
        if (!strategy.Traits.StepsInLockstep) obstacle = $"the ranks of {strategy.GetType().Name} do not share one gradient in every step";
        if (obstacle is null) return;
        throw new NotSupportedException(
            $"float16 loss scaling is not supported, because {obstacle}: use {nameof(MixedPrecision)}.{nameof(MixedPrecision.BFloat16)}");
    }

    /// <summary>Adapts the scale to a step's gradient, and returns whether the step may be applied.</summary>
    /// <exception cref="InvalidOperationException">The gradient is not finite at any scale.</exception>
    public bool Update(bool isFinite)
    {
        if (isFinite)
        {
            if (++stepsSinceChange >= options.GrowthInterval) (Scale, stepsSinceChange) = (Math.Min(2 * Scale, LargestScale), 0);
            return true;
        }

        if (Scale <= SmallestScale)
        {
            throw new Core.DivergenceException(
                $"the gradients are NaN or infinite even at a loss scale of {Scale:G3}; use bfloat16, whose range is wider, or a lower "
                + "learning rate");
        }

        (Scale, stepsSinceChange) = (Scale / 2, 0);
        SkippedSteps++;
        return false;
    }

    /// <summary>Returns the scale and its counters as a part of the training state.</summary>
    public StateTensor State()
    {
        var part = StateTensor.OfNumbers(StateKinds.LossScale, [BitConverter.DoubleToInt64Bits(Scale), stepsSinceChange, SkippedSteps]);
        return part with { Restored = () => Restore(part.Value.data<long>().ToArray()) };
    }

    private void Restore(long[] saved) => (Scale, stepsSinceChange, SkippedSteps) =
        (Math.Clamp(BitConverter.Int64BitsToDouble(saved[0]), SmallestScale, LargestScale), saved[1], saved[2]);
}
