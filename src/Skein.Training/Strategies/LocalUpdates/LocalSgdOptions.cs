using Skein.Training.Compression;

namespace Skein.Training;

/// <summary>
/// Settings for local SGD: how often ranks synchronize, and with which outer optimizer. Immutable; must be the same on every rank.
/// </summary>
public sealed record LocalSgdOptions
{
    // Low enough that an outer step stays finite in float32.
    private const double MaxLearningRate = 1e30;

    /// <summary>The number of local optimizer steps between synchronizations (H), 1 or more. Default 16.</summary>
    public int LocalSteps { get; init; } = 16;

    /// <summary>
    /// The number of initial steps that each end with a synchronization (post-local SGD; Lin et al. 2020, "Don't use large mini-batches,
    /// use local SGD"). Default 0.
    /// </summary>
    public long SynchronousSteps { get; init; }

    /// <summary>
    /// The outer optimizer's learning rate, applied to the ranks' mean parameter change; in (0, 1e30]. The default, 1, is plain parameter
    /// averaging when <see cref="OuterMomentum"/> is 0.
    /// </summary>
    public double OuterLearningRate { get; init; } = 1;

    /// <summary>The outer optimizer's Nesterov momentum, from 0 to below 1. Default 0.</summary>
    public double OuterMomentum { get; init; }

    /// <summary>
    /// The number of roughly equal fragments that the parameters are split into, from 1 to <see cref="LocalSteps"/>. Each fragment is
    /// synchronized every <see cref="LocalSteps"/> steps, staggered against the others, which divides the peak traffic by this number
    /// (Douillard et al. 2025, "Streaming DiLoCo"). Default 1.
    /// </summary>
    public int Fragments { get; init; } = 1;

    /// <summary>
    /// The compression of parameter changes at synchronization: one method for all parameters, without momentum. Null (the default)
    /// disables compression.
    /// </summary>
    public CompressionOptions? Compression { get; init; }

    /// <summary>
    /// Returns DiLoCo's settings (Douillard et al. 2023): outer Nesterov momentum 0.9 and outer learning rate 0.7. The paper uses AdamW as
    /// the inner optimizer.
    /// </summary>
    /// <param name="localSteps">The number of local steps between synchronizations.</param>
    public static LocalSgdOptions DiLoCo(int localSteps) => new() { LocalSteps = localSteps, OuterLearningRate = 0.7, OuterMomentum = 0.9 };

    /// <summary>Checks that all options are in range.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public void Validate()
    {
        if (LocalSteps < 1) throw new ArgumentException($"the number of local steps is {LocalSteps}: it must be at least 1");
        if (SynchronousSteps < 0)
        {
            throw new ArgumentException($"the number of synchronous steps is {SynchronousSteps}: it must be at least 0");
        }

        if (OuterLearningRate is not (> 0 and <= MaxLearningRate))
        {
            throw new ArgumentException(
                $"the outer learning rate is {OuterLearningRate}: it must be greater than 0 and at most {MaxLearningRate}");
        }

        if (OuterMomentum is not (>= 0 and < 1))
        {
            throw new ArgumentException($"the outer momentum is {OuterMomentum}: it must be at least 0 and less than 1");
        }

        if (Fragments < 1 || Fragments > LocalSteps)
        {
            throw new ArgumentException(
                $"the number of fragments is {Fragments}: it must be between 1 and the number of local steps, {LocalSteps}");
        }

        if (Compression is null) return;
        Compression.Validate();
        if (Compression.Rules.Specs.Count() > 1)
        {
            throw new ArgumentException(
                $"the compression is {Compression.Rules}, but local SGD does not support per-parameter rules: use one method for all "
                + "parameters");
        }

        if (Compression.Rules.Common == CompressionSpec.Auto)
        {
            throw new ArgumentException("local SGD does not support auto compression: choose a specific method");
        }

        if (Compression.Momentum != 0)
        {
            throw new ArgumentException(
                $"the compression momentum is {Compression.Momentum}, but local SGD compresses parameter differences, which already "
                + "include momentum: set it to 0");
        }
    }
}
