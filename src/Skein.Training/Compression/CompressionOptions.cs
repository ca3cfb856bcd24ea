namespace Skein.Training.Compression;

/// <summary>The way in which gradients are compressed. Immutable; the same on every rank.</summary>
public sealed record CompressionOptions
{
    /// <summary>The method for each parameter.</summary>
    public required CompressionRules Rules { get; init; }

    /// <summary>
    /// Momentum that each rank applies to its gradient before it is compressed, from 0 to below 1 (Lin et al. 2018,
    /// equation 4): with sparse methods an optimizer's own momentum comes too late for values that wait. Give the optimizer
    /// none then. Default 0.
    /// </summary>
    public double Momentum { get; init; }

    /// <summary>
    /// The largest norm that all ranks' gradients of a bucket may have together, above 0. Each rank scales its own down to this divided by
    /// the root of the world size before it adds what it kept (Lin et al. 2018, section 3.2). Null: not clipped.
    /// </summary>
    public double? ClipNorm { get; init; }

    /// <summary>The number of steps over which top-k's ratio falls to its final value, from a quarter; 0 or more. Default 0.</summary>
    public int WarmupSteps { get; init; }

    /// <summary>The seed of random choices.</summary>
    public long Seed { get; init; }

    /// <summary>Measures how long exchanges take.</summary>
    internal TimeProvider Clock { get; init; } = TimeProvider.System;

    /// <summary>
    /// Puts an optimizer's momentum before the compression where that sends only some values, and leaves it where it is elsewhere.
    /// </summary>
    /// <param name="momentum">The momentum that an optimizer without compression would have, from 0 to below 1.</param>
    /// <returns>The compression to use, and the momentum to give the optimizer with it.</returns>
    public (CompressionOptions Compression, double Momentum) MoveMomentum(double momentum) =>
        Rules.Specs.Any(static spec => spec.Method.IsSparse)
            ? (this with { Momentum = momentum }, 0)
            : (this, momentum);

    /// <summary>Checks that the numbers are in range.</summary>
    /// <exception cref="ArgumentException">One is not; says which, its value, and the range.</exception>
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
