namespace Skein.Training.Compression;

/// <summary>Settings for gradient compression. Immutable; must be the same on every rank.</summary>
/// <remarks>
/// <para>
/// Gradients must be float32, and are compressed on the host. Error feedback adds the discarded residual to the next gradient. <c>int8</c>,
/// <c>topk</c>, <c>randomk</c>, <c>powersgd</c> and <c>signsgd</c> have it, and <c>fp16</c>, <c>bf16</c> and <c>signsgd:majority</c> do
/// not. Checkpoints save the residuals, but a sudden drop in the learning rate loses part of their effect. All ranks skip a step with
/// non-finite gradients.
/// </para>
/// <para>
/// <c>fp16</c> and <c>bf16</c> scale their values, so these do not overflow. <c>qsgd</c> is unbiased. <c>randomk</c> draws its indices from
/// a shared seed. <c>topk</c> selects within each bucket, and sends each rank's values to every other, so it saves bytes only on fewer than
/// about <c>3/RATIO</c> ranks, for <c>topk:RATIO</c>. With <c>topk</c> or <c>randomk</c> and <c>--optimizer momentum</c>, a job applies the
/// momentum correction and factor masking of Deep Gradient Compression.
/// </para>
/// </remarks>
public sealed record CompressionOptions
{
    /// <summary>The compression method for each parameter.</summary>
    public required CompressionRules Rules { get; init; }

    /// <summary>
    /// The momentum that each rank applies to its gradient before compression, in [0, 1) (momentum correction; Lin et al. 2018, equation
    /// 4). With sparse methods such as top-k, use this instead of the optimizer's momentum, which sees a gradient value only after
    /// sparsification has delayed it. Default 0.
    /// </summary>
    public double Momentum { get; init; }

    /// <summary>
    /// The gradient clipping threshold: the maximum norm of a gradient bucket over all ranks, greater than 0. Each rank clips its local
    /// gradient to this value divided by √(world size) before adding its error-feedback residual (Lin et al. 2018, section 3.2). Null
    /// disables clipping.
    /// </summary>
    public double? ClipNorm { get; init; }

    /// <summary>The number of warm-up steps over which the top-k ratio decays from 0.25 to its final value; 0 or more. Default 0.</summary>
    public int WarmupSteps { get; init; }

    /// <summary>The seed for randomized compression methods. Must be the same on every rank.</summary>
    public long Seed { get; init; }

    /// <summary>
    /// Whether QSGD with 4 or more bits gets error feedback. Muon magnifies rounding noise, which then cancels in its momentum. With fewer
    /// bits, the error can exceed the gradient, and would grow.
    /// </summary>
    internal bool CorrectsQsgd { get; init; }

    /// <summary>The clock that times compression and communication.</summary>
    internal TimeProvider Clock { get; init; } = TimeProvider.System;

    /// <summary>
    /// Returns the compression options and the optimizer momentum to use together. If any method is sparse (such as top-k), the momentum is
    /// applied before compression and the optimizer gets 0; otherwise both are unchanged.
    /// </summary>
    /// <param name="momentum">The momentum that an optimizer without compression would have, from 0 to below 1.</param>
    /// <returns>The compression to use, and the momentum to give the optimizer with it.</returns>
    public (CompressionOptions Compression, double Momentum) MoveMomentum(double momentum) =>
        Rules.Specs.Any(static spec => spec.IsSparse)
            ? (this with { Momentum = momentum }, 0)
            : (this, momentum);

    /// <summary>Returns whether a method adds its error to the next gradient under these options.</summary>
    internal bool FeedsBackError(CompressionSpec method) =>
        method.HasErrorFeedback || (CorrectsQsgd && method is { Name: "qsgd", Parameter: >= 4 });

    /// <summary>Checks that all options are in range.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public void Validate()
    {
        if (Momentum is not (>= 0 and < 1))
        {
            throw new ArgumentException($"the compression momentum is {Momentum}: it must be at least 0 and less than 1");
        }

        if (ClipNorm is { } norm && (!(norm > 0) || !double.IsFinite(norm)))
        {
            throw new ArgumentException($"the clipping norm for compression is {norm}: it must be greater than 0");
        }

        if (WarmupSteps < 0)
        {
            throw new ArgumentException($"the number of compression warm-up steps is {WarmupSteps}: it must be at least 0");
        }
    }
}
