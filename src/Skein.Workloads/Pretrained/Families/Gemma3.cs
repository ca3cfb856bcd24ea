using Skein.Training.Kernels.Activations;
using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>
/// Gemma 3 without vision: norms before and after each sublayer, scaled embeddings, and sliding and full layers with different RoPE.
/// </summary>
internal static class Gemma3
{
    public static PretrainedFamily Family => new("gemma3_text", ["Gemma3ForCausalLM", "Gemma3TextModel"], Read, Modules);

    private static GptConfiguration Defaults => new()
    {
        Vocabulary = 262_208,
        Context = 131_072,
        Layers = 26,
        Width = 2_304,
        Heads = 8,
        HeadWidth = 256,
        InnerWidth = 9_216,
        NormEpsilon = 1e-6,
        TiesEmbeddings = true,
        Normalization = Normalization.RootMeanSquarePlusOne,
        NormalizesQueries = true,
        NormalizesOutputs = true,
    };

    private static GptConfiguration Read(SettingsFile file)
    {
        file.Require("attn_logit_softcapping", "null");
        file.Require("final_logit_softcapping", "null");
        file.Require("use_bidirectional_attention", "false");
        GptConfiguration shape = WithAttentionBias(Decoder(file, Defaults, keyValueHeads: 4), file);
        int period = file.Count("sliding_window_pattern") ?? 6;
        int window = WindowOf(file) ?? throw file.Invalid("sliding_window", "Gemma 3 needs one");
        int?[] windows = WindowsOf(file, shape.Layers, window, layer => (layer + 1) % period != 0);

        SettingsFile none = new(file.Path, []), rope = file.Section("rope_parameters") ?? none;
        rope.Require("rope_type", "null");
        SettingsFile ofFull = file.Section("rope_scaling") ?? rope.Section(FullAttention) ?? none;
        double theta = rope.Section(FullAttention)?.Positive("rope_theta") ?? file.Positive("rope_theta") ?? 1_000_000;
        RotaryScheme full = RotaryOf(file, ofFull, theta, shape.Context);
        RotaryScheme sliding =
            RotaryOf(file, rope.Section(SlidingAttention) ?? none, file.Positive("rope_local_base_freq") ?? 10_000, shape.Context);
        return shape with
        {
            Activation = ActivationOf(file, "hidden_activation", Activation.GeluTanh),
            EmbeddingScale = Math.Sqrt(shape.Width),
            QueryScalar = file.Positive("query_pre_attn_scalar") ?? 256,
            Windows = windows,
            BlockRotaries = [.. windows.Select(length => length is null ? full : sliding)],
        };
    }

    // Its post_attention_layernorm is not Llama's: it normalizes attention's output.
    private static IEnumerable<MappedModule> Modules(GptConfiguration shape) => Llama.Modules(shape).SelectMany(static module =>
        module.Own.EndsWith(".norm2", StringComparison.Ordinal)
            ?
            [
                module.Sibling("normAttended", "post_attention_layernorm"),
                module.Sibling("norm2", "pre_feedforward_layernorm"),
                module.Sibling("normFed", "post_feedforward_layernorm"),
            ]
            : (MappedModule[])[module]);
}
