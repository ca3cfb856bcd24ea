namespace Skein.Jobs;

// The options that prepare a model for a smaller export.
public sealed partial record JobSpec
{
    /// <summary>Simulate int8 inference during training, for <c>skein export --quantize int8</c>.</summary>
    [JobOption(
        HelpGroup.Shrinking, Effect.Training, "--quantization-aware",
        "Simulate int8 inference during training, for skein export --quantize int8; not with --lora")]
    public bool QuantizationAware { get; init; }

    /// <summary>Share of each layer's weights that is gradually set to zero: above 0 and below 1.</summary>
    [JobOption(
        HelpGroup.Shrinking, Effect.Training, "--sparsity", "F",
        "Share of each layer's weights to set to zero gradually, by magnitude; turns early stopping off; not with --lora", Above = 0,
        Below = 1)]
    public double? Sparsity { get; init; }
}
