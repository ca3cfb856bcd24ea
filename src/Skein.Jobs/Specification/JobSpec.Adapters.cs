namespace Skein.Jobs;

// The options of low-rank adapters.
public sealed partial record JobSpec
{
    /// <summary>Freeze the model and train LoRA adapters of this rank: from 1 to 4,096.</summary>
    [JobOption(
        HelpGroup.Lora, Effect.Model, "--lora", "RANK",
        "Freeze the model and train LoRA adapters of this rank; only they are sent and checkpointed", AtLeast = 1, AtMost = 4096)]
    public int? Lora { get; init; }

    /// <summary>Scales the adapters' output by alpha / rank: above 0.</summary>
    [JobOption(
        HelpGroup.Lora, Effect.Model, "--lora-alpha", "ALPHA", "Scale the adapters' output by ALPHA / RANK [default: twice the rank]",
        AtLeast = 1e-6, AtMost = 1e6, Needs = "--lora RANK")]
    public double? LoraAlpha { get; init; }

    /// <summary>Dropout probability of the adapters' input: at least 0 and below 1.</summary>
    [JobOption(
        HelpGroup.Lora, Effect.Training, "--lora-dropout", "P", "Dropout probability of the adapters' input [default: 0]", AtLeast = 0,
        Below = 1, Needs = "--lora RANK", For = StrategySet.Workers)]
    public double? LoraDropout { get; init; }

    /// <summary>Comma-separated patterns of the linear layers to adapt.</summary>
    [JobOption(
        HelpGroup.Lora, Effect.Model, "--lora-targets", "A,B",
        "Linear layers to adapt, by the end of their names; * matches anything [default: all]", Needs = "--lora RANK")]
    public string? LoraTargets { get; init; }

    /// <summary>Comma-separated patterns of further modules to train in full.</summary>
    [JobOption(
        HelpGroup.Lora, Effect.Model, "--lora-trainable", "A,B",
        "Further modules or parameters to train in full beside the adapters, named like --lora-targets", Needs = "--lora RANK")]
    public string? LoraTrainable { get; init; }
}
