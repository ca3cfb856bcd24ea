using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>Llama 2 and 3, whose names most other decoders share.</summary>
internal static class Llama
{
    public static PretrainedFamily Family => new("llama", ["LlamaForCausalLM", "LlamaModel"], Read, Modules);

    public static GptConfiguration Defaults => new()
    {
        Vocabulary = 32_000,
        Context = 2_048,
        Layers = 32,
        Width = 4_096,
        Heads = 32,
        InnerWidth = 11_008,
        NormEpsilon = 1e-6,
    };

    public static IEnumerable<MappedModule> Modules(GptConfiguration shape)
    {
        long width = shape.Width, inner = shape.InnerWidth;
        long queries = (long)shape.Heads * shape.HeadWidth, keys = (long)shape.KeyValueHeads * shape.HeadWidth;
        yield return new("layers.0.tokens", "model.embed_tokens", [shape.Vocabulary, width], false);
        for (int layer = 0; layer < shape.Layers; layer++)
        {
            string own = $"layers.{layer + 1}", stored = $"model.layers.{layer}";
            yield return new($"{own}.norm1", $"{stored}.input_layernorm", [width], false);
            yield return new($"{own}.attention.query", $"{stored}.self_attn.q_proj", [queries, width], shape.HasQueryBias);
            yield return new($"{own}.attention.key", $"{stored}.self_attn.k_proj", [keys, width], shape.HasQueryBias);
            yield return new($"{own}.attention.value", $"{stored}.self_attn.v_proj", [keys, width], shape.HasQueryBias);
            yield return new($"{own}.attention.output", $"{stored}.self_attn.o_proj", [width, queries], shape.HasOutputBias);
            if (shape.NormalizesQueries)
            {
                yield return new($"{own}.attention.queryNorm", $"{stored}.self_attn.q_norm", [shape.HeadWidth], false);
                yield return new($"{own}.attention.keyNorm", $"{stored}.self_attn.k_norm", [shape.HeadWidth], false);
            }

            yield return new($"{own}.norm2", $"{stored}.post_attention_layernorm", [width], false);
            yield return new($"{own}.mlp.gate", $"{stored}.mlp.gate_proj", [inner, width], shape.HasBias);
            yield return new($"{own}.mlp.up", $"{stored}.mlp.up_proj", [inner, width], shape.HasBias);
            yield return new($"{own}.mlp.down", $"{stored}.mlp.down_proj", [width, inner], shape.HasBias);
        }

        yield return new($"layers.{shape.Layers + 1}.norm", "model.norm", [width], false);
        yield return new($"layers.{shape.Layers + 1}.projection", MappedModule.LanguageHead, [shape.Vocabulary, width], false);
    }

    private static GptConfiguration Read(SettingsFile file) =>
        WithAttentionBias(WithRotary(Decoder(file, Defaults), file), file) with { HasBias = file.Flag("mlp_bias") ?? false };
}
