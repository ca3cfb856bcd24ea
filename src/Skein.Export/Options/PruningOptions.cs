namespace Skein.Export;

/// <summary>Settings of <see cref="ChannelPruner"/>.</summary>
public sealed record PruningOptions
{
    /// <summary>
    /// Training inputs, [rows, …], on which the pruned module is fine-tuned to reproduce its earlier outputs. It needs no labels, but a
    /// module with one input and one output. Default null: no fine-tuning.
    /// </summary>
    public Tensor? FineTuningData { get; init; }

    /// <summary>The number of fine-tuning steps, 0 or more. Default null: 100 to 1,500, fewer for larger models.</summary>
    public int? FineTuningSteps { get; init; }

    /// <summary>
    /// Whether the output's last axis holds class scores, so that fine-tuning matches their probabilities. Default false: it minimizes the
    /// squared difference.
    /// </summary>
    public bool OutputsAreLogits { get; init; }

    /// <summary>Stops the fine-tuning, and restores the module.</summary>
    public CancellationToken CancellationToken { get; init; }
}

/// <summary>Describes what <see cref="ChannelPruner"/> removed.</summary>
/// <param name="OriginalParameters">The number of parameter values before.</param>
/// <param name="Parameters">The number afterwards.</param>
/// <param name="Layers">The layers that lost output channels.</param>
/// <param name="FineTuningSteps">The number of fine-tuning steps that were run.</param>
/// <param name="Notices">The layers that were left alone, and why.</param>
public sealed record PruningResult(
    long OriginalParameters, long Parameters, IReadOnlyList<PrunedLayer> Layers, int FineTuningSteps, IReadOnlyList<string> Notices);

/// <summary>A layer that lost output channels.</summary>
/// <param name="Weight">The name of its weight in <c>named_parameters</c>.</param>
/// <param name="OriginalChannels">The number of its output channels before.</param>
/// <param name="KeptChannels">The original positions of the remaining channels, in ascending order.</param>
public sealed record PrunedLayer(string Weight, int OriginalChannels, IReadOnlyList<long> KeptChannels);
