using Skein.Training.Optimizers;
using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Scales the float16 losses of a <see cref="DistributedLoop"/>. Each <c>Step</c> acts like <c>GradScaler.step</c> for each of its
/// optimizers, followed by <c>GradScaler.update</c>.
/// </summary>
/// <remarks>
/// The gradients are scaled only between <see cref="Begin"/> and <see cref="End"/>, while the program's code does not run. So the program
/// may read, clip or add to them, and the scale may change while another optimizer's gradients accumulate.
/// </remarks>
internal sealed class LoopLossScale(LoopJob job, LossScaler scaler)
{
    private bool hasStepped;
    private bool hasOverflowed;

    /// <summary>The scale and its counters, which are part of the training state.</summary>
    public LossScaler Scaler => scaler;

    /// <summary>Scales the gradients that have accumulated so far, so that they match those of the next backward pass.</summary>
    public void Begin()
    {
        hasStepped = false;
        hasOverflowed = false;
        job.Metrics.Set("loss_scale", scaler.Scale);
        MultiplyGradients(scaler.Scale);
    }

    /// <summary>Returns whether an optimizer must skip its update. All ranks see the same reduced gradient. Collective.</summary>
    public bool DetectOverflow(LoopOptimizer optimizer)
    {
        Strategy strategy = optimizer.Owner.Strategy!;
        double squaredNorm = strategy.ShardsParameters
            ? strategy.Layout.SquaredGradientNorm(static _ => 1)
            : Gradients.SquaredNorm(optimizer.UpdatedParameters);
        strategy.ConfirmCollectives();
        bool overflows = !double.IsFinite(squaredNorm);
        hasStepped = true;
        hasOverflowed |= overflows;
        return overflows;
    }

    /// <summary>Unscales the gradients that remain, and after a step adapts the scale.</summary>
    public void End()
    {
        MultiplyGradients(1 / scaler.Scale);
        if (hasStepped) scaler.Update(isFinite: !hasOverflowed, weight: 1);
    }

    private void MultiplyGradients(double factor)
    {
        foreach (LoopModel model in job.Models.All)
        {
            Gradients.Scale(model.Parameters, factor);
            (model.Strategy as ShardedDataParallel)?.ScaleReducedGradients(factor);
        }
    }
}
