using Skein.Training.Kernels.Activations;
using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>GPT-2, whose files hold transposed matrices and one projection for queries, keys and values.</summary>
internal static class Gpt2
{
    public static PretrainedFamily Family => new("gpt2", ["GPT2LMHeadModel", "GPT2Model"], Read, FusedModules)
    {
        Kind = ModelFamily.Gpt2,
        Prefix = "transformer.",
        UnusedWeights = @"^transformer\.h\.\d+\.attn\.(masked_)?bias$",
    };

    private static GptConfiguration Read(SettingsFile file)
    {
        file.Require("scale_attn_weights", "true");
        file.Require("scale_attn_by_inverse_layer_idx", "false");
        int width = file.Count("hidden_size") ?? file.Count("n_embd") ?? 768;
        int context = file.Count("max_position_embeddings") ?? file.Count("n_positions") ?? 1_024;
        return GptConfiguration.Gpt2(file.Count("vocab_size") ?? 50_257, context) with
        {
            Layers = LayersOf(file, "num_hidden_layers") ?? LayersOf(file, "n_layer") ?? 12,
            Width = width,
            Heads = file.Count("num_attention_heads") ?? file.Count("n_head") ?? 12,
            InnerWidth = file.Count("n_inner") ?? 4 * width,
            Activation = ActivationOf(file, "activation_function", Activation.GeluTanh),
            NormEpsilon = file.Positive("layer_norm_epsilon") ?? 1e-5,
            TiesEmbeddings = file.Flag("tie_word_embeddings") ?? true,
            Dropout = file.Rate("resid_pdrop") ?? 0.1,
            EmbeddingDropout = file.Rate("embd_pdrop") ?? 0.1,
            AttentionDropout = file.Rate("attn_pdrop") ?? 0.1,
        };
    }

    private static IEnumerable<MappedModule> FusedModules(GptConfiguration shape) => MappedModule.Fuse(Modules(shape));

    private static IEnumerable<MappedModule> Modules(GptConfiguration shape)
    {
        long width = shape.Width, inner = shape.InnerWidth;
        yield return new("layers.0.tokens", "transformer.wte", [shape.Vocabulary, width], false);
        yield return new("layers.0.positions", "transformer.wpe", [shape.Context, width], false);
        for (int layer = 0; layer < shape.Layers; layer++)
        {
            string own = $"layers.{layer + 1}", stored = $"transformer.h.{layer}";
            yield return new($"{own}.norm1", $"{stored}.ln_1", [width], true);
            yield return Conv1D($"{own}.attention.query", $"{stored}.attn.c_attn", width, width);
            yield return Conv1D($"{own}.attention.key", $"{stored}.attn.c_attn", width, width);
            yield return Conv1D($"{own}.attention.value", $"{stored}.attn.c_attn", width, width);
            yield return Conv1D($"{own}.attention.output", $"{stored}.attn.c_proj", width, width);
            yield return new($"{own}.norm2", $"{stored}.ln_2", [width], true);
            yield return Conv1D($"{own}.mlp.up", $"{stored}.mlp.c_fc", inner, width);
            yield return Conv1D($"{own}.mlp.down", $"{stored}.mlp.c_proj", width, inner);
        }

        yield return new($"layers.{shape.Layers + 1}.norm", "transformer.ln_f", [width], true);
        yield return new($"layers.{shape.Layers + 1}.projection", MappedModule.LanguageHead, [shape.Vocabulary, width], false);

        static MappedModule Conv1D(string own, string stored, long outputs, long inputs) =>
            new(own, stored, [outputs, inputs], true) { IsTransposed = true };
    }
}
