using System.Text.Json.Serialization;
using Skein.Training.Adapters;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The settings of <see cref="Lora.Apply"/>.</summary>
public sealed record LoraOptions
{
    /// <summary>The rank of each adapter, from 1 to 4,096. Default 8.</summary>
    public int Rank { get; init; } = 8;

    /// <summary>An adapter's output is scaled by alpha / rank. Greater than 0; null (the default) means twice the rank.</summary>
    public double? Alpha { get; init; }

    /// <summary>The dropout probability of an adapter's input, at least 0 and less than 1. Default 0.</summary>
    public double Dropout { get; init; }

    /// <summary>
    /// The linear layers to adapt. As in peft, a pattern is a module's whole name or its last components: <c>query</c> matches
    /// <c>layers.1.attention.query</c>. <c>*</c> stands for any characters. Empty (the default) selects every linear layer that is neither
    /// in <see cref="Trainable"/> nor tied to another layer.
    /// </summary>
    public IReadOnlyList<string> Targets { get; init; } = [];

    /// <summary>
    /// The modules or parameters that stay trainable, such as a new classifier head: peft's <c>modules_to_save</c>. The patterns are those
    /// of <see cref="Targets"/>. Default none.
    /// </summary>
    public IReadOnlyList<string> Trainable { get; init; } = [];

    /// <summary>Seeds the adapters' initial values, independently of LibTorch's generator. Default 0.</summary>
    public long Seed { get; init; }

    /// <summary>
    /// The tokens whose rows of a language model's last linear layer are trained through a <see cref="TokenAdapter"/>, unless the layer is
    /// trained in another way. Default none.
    /// </summary>
    [JsonIgnore]
    public IReadOnlyList<int> TrainableTokens { get; init; } = [];

    /// <summary>Receives the model once it has its adapters, to give them other initial values. Default null.</summary>
    [JsonIgnore]
    public Action<nn.Module>? Initialize { get; init; }

    internal void Validate()
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(Rank, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(Rank, 4096);
        if (Alpha is { } alpha && !(double.IsFinite(alpha) && alpha > 0))
        {
            throw new ArgumentOutOfRangeException(nameof(Alpha), alpha, "alpha must be finite and greater than 0");
        }

        if (Dropout is not (>= 0 and < 1))
        {
            throw new ArgumentOutOfRangeException(nameof(Dropout), Dropout, "the dropout probability must be at least 0 and less than 1");
        }
    }
}
