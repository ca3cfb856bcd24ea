using Skein.Training.Kernels.Activations;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>Reads the fields of <c>config.json</c> that several families share.</summary>
internal static class ConfigFields
{
    public const string FullAttention = "full_attention", SlidingAttention = "sliding_attention";

    private const int MaxLayers = 1024;

    /// <summary>Reads a decoder with Llama's field names, without its rotary embeddings.</summary>
    /// <param name="file">The configuration.</param>
    /// <param name="usual">The family's defaults.</param>
    /// <param name="keyValueHeads">The default for a missing <c>num_key_value_heads</c>; null for as many as query heads.</param>
    public static GptConfiguration Decoder(SettingsFile file, GptConfiguration usual, int? keyValueHeads = null)
    {
        int heads = file.Count("num_attention_heads") ?? usual.Heads;
        GptConfiguration shape = usual with
        {
            Vocabulary = file.Count("vocab_size") ?? usual.Vocabulary,
            Context = file.Count("max_position_embeddings") ?? usual.Context,
            Layers = LayersOf(file, "num_hidden_layers") ?? usual.Layers,
            Width = file.Count("hidden_size") ?? usual.Width,
            Heads = heads,
            KeyValueHeads = (file.Fields.ContainsKey("num_key_value_heads") ? file.Count("num_key_value_heads") : keyValueHeads) ?? heads,
            InnerWidth = file.Count("intermediate_size") ?? usual.InnerWidth,
            Activation = ActivationOf(file, "hidden_act", Activation.Silu),
            IsGated = true,
            NormEpsilon = file.Positive("rms_norm_eps") ?? usual.NormEpsilon,
            TiesEmbeddings = file.Flag("tie_word_embeddings") ?? usual.TiesEmbeddings,
            AttentionDropout = file.Rate("attention_dropout") ?? 0,
        };
        return file.Count("head_dim") is { } headWidth ? shape with { HeadWidth = headWidth } : shape;
    }

    public static GptConfiguration WithAttentionBias(GptConfiguration shape, SettingsFile file)
    {
        bool hasBias = file.Flag("attention_bias") ?? false;
        return shape with { HasQueryBias = hasBias, HasOutputBias = hasBias };
    }

    // An explicit null turns the window off, but a missing field does not.
    public static int? WindowOf(SettingsFile file) => file.Fields.ContainsKey("sliding_window") ? file.Count("sliding_window") : 4_096;

    /// <summary>Returns the window of each layer from <c>layer_types</c>, or else from the family's pattern.</summary>
    public static int?[] WindowsOf(SettingsFile file, int layers, int? window, Func<int, bool> isUsuallyWindowed)
    {
        string[]? types = file.Texts("layer_types");
        string[] known = window is null ? [FullAttention] : [FullAttention, SlidingAttention];
        if (types is not null && (types.Length != layers || types.Except(known).Any()))
        {
            throw file.Invalid(
                "layer_types", $"it must have {layers} entries of {FullAttention} or, with a sliding window, {SlidingAttention}");
        }

        return [.. Enumerable.Range(0, layers).Select(layer => IsWindowed(layer) ? window : null)];

        bool IsWindowed(int layer) => types is null ? isUsuallyWindowed(layer) : types[layer] == SlidingAttention;
    }

    public static int? LayersOf(SettingsFile file, string name) =>
        file.Count(name) > MaxLayers ? throw file.Invalid(name, $"the limit is {MaxLayers}") : file.Count(name);

    public static Activation ActivationOf(SettingsFile file, string name, Activation usual) => file.Text(name) switch
    {
        null => usual,
        "gelu" => Activation.Gelu,
        "gelu_new" or "gelu_pytorch_tanh" => Activation.GeluTanh,
        "silu" or "swish" => Activation.Silu,
        "relu" => Activation.Relu,
        _ => throw file.Invalid(name, "Skein implements only gelu, gelu_new, gelu_pytorch_tanh, silu, swish and relu"),
    };

    /// <summary>Returns the RoPE settings: transformers 4 wrote <c>rope_scaling</c>, and 5 writes <c>rope_parameters</c>.</summary>
    public static SettingsFile RopeOf(SettingsFile file) => file.Section("rope_scaling") is { Fields.Count: > 0 } scaling
        ? scaling
        : file.Section("rope_parameters") ?? new(file.Path, []);

    public static string RopeTypeField(SettingsFile rope) => rope["rope_type"] is null ? "type" : "rope_type";

    public static GptConfiguration WithRotary(GptConfiguration shape, SettingsFile file, double usualTheta = 10_000) =>
        shape with { Rotary = RotaryOf(file, RopeOf(file), file.Positive("rope_theta") ?? usualTheta, shape.Context) };

    public static RotaryScheme RotaryOf(SettingsFile file, SettingsFile rope, double theta, int context)
    {
        file.Require("partial_rotary_factor", "1");
        rope.Require("partial_rotary_factor", "1");
        rope.Require(FullAttention, "null");
        rope.Require(SlidingAttention, "null");
        theta = rope.Positive("rope_theta") ?? theta;
        string field = RopeTypeField(rope);
        switch (rope.Text(field))
        {
            case null or "default":
                return new(theta);
            case "linear":
                return new(theta, Needed("factor"));
            case "llama3":
                const string Original = "original_max_position_embeddings";
                (double low, double high) = (Needed("low_freq_factor"), Needed("high_freq_factor"));
                return high > low
                    ? new(theta, Needed("factor"), (low, high, file.Count(Original) ?? rope.Count(Original) ?? context))
                    : throw rope.Invalid("high_freq_factor", "it must exceed low_freq_factor");
            default:
                throw rope.Invalid(field, "for this model Skein implements only the RoPE types default, linear and llama3");
        }

        double Needed(string name) => rope.Positive(name) ?? throw rope.Invalid(name, $"the RoPE type {rope.Text(field)} needs it");
    }
}
