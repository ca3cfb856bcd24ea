namespace Skein.Jobs;

// The options of low-rank adapters.
public sealed partial record JobSpec
{
    /// <summary>Freeze the model and train LoRA adapters of this rank: from 1 to 4,096.</summary>
    [JobOption("--lora", "RANK", "Freeze the model and train LoRA adapters of this rank; only they are sent and checkpointed")]
    public int? Lora { get; init; }

    /// <summary>Scales the adapters' output by alpha / rank: above 0.</summary>
    [JobOption("--lora-alpha", "ALPHA", "Scale the adapters' output by ALPHA / RANK [default: twice the rank]")]
    public double? LoraAlpha { get; init; }

    /// <summary>Dropout probability of the adapters' input: at least 0 and below 1.</summary>
    [JobOption("--lora-dropout", "P", "Dropout probability of the adapters' input [default: 0]")]
    public double? LoraDropout { get; init; }

    /// <summary>Comma-separated patterns of the linear layers to adapt.</summary>
    [JobOption("--lora-targets", "A,B", "Linear layers to adapt, by the end of their names; * matches anything [default: all]")]
    public string? LoraTargets { get; init; }

    /// <summary>Comma-separated patterns of further modules to train in full.</summary>
    [JobOption("--lora-trainable", "A,B", "Further modules or parameters to train in full beside the adapters, named like --lora-targets")]
    public string? LoraTrainable { get; init; }
}
