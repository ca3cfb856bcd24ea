using Skein.Workloads.Language;

namespace Skein.Workloads.Pretrained;

/// <summary>A module of a <see cref="Gpt"/> and its counterpart in transformers.</summary>
/// <param name="Own">Its name in the <see cref="Gpt"/>.</param>
/// <param name="Stored">Its name in the transformers model with a head.</param>
/// <param name="Shape">The shape of its weight in the <see cref="Gpt"/>.</param>
/// <param name="HasBias">Whether it has a bias, as long as the weight's first dimension.</param>
internal sealed record MappedModule(string Own, string Stored, long[] Shape, bool HasBias)
{
    /// <summary>True for GPT-2's <c>Conv1D</c>, which stores a linear layer's weight as [inputs, outputs].</summary>
    public bool IsTransposed { get; init; }

    /// <summary>The number of modules whose outputs the stored one concatenates: 3 for GPT-2's query, key and value.</summary>
    public int Parts { get; init; } = 1;

    /// <summary>This module's place among them.</summary>
    public int Part { get; init; }

    /// <summary>The names of its parameters within the module.</summary>
    public string[] Parameters => HasBias ? ["weight", "bias"] : ["weight"];

    /// <summary>Returns the shape of <c>weight</c> or <c>bias</c> in the <see cref="Gpt"/>.</summary>
    public long[] OwnShape(string parameter) => parameter == "bias" ? Shape[..1] : Shape;

    /// <summary>Returns the shape of <c>weight</c> or <c>bias</c> in the file.</summary>
    public long[] StoredShape(string parameter) =>
        parameter == "bias" ? [Parts * Shape[0]] : IsTransposed ? [Shape[1], Parts * Shape[0]] : Shape;
}

/// <summary>The one table of names between Skein and transformers, used for loading, for writing back and for adapters.</summary>
internal static class ModuleMap
{
    /// <summary>The name of a language model's output projection in transformers.</summary>
    public const string LanguageHead = "lm_head";

    /// <summary>The names of BERT's last two layers in transformers.</summary>
    public const string Pooler = "bert.pooler.dense", Classifier = "classifier";

    /// <summary>The prefix of a family's names, which a base model without a head omits.</summary>
    public static string PrefixOf(ModelFamily family) => family switch
    {
        ModelFamily.Llama => "model.",
        ModelFamily.Gpt2 => "transformer.",
        _ => "bert.",
    };

    /// <summary>Lists the modules with parameters, the token embedding first. A tied output projection is included.</summary>
    public static IReadOnlyList<MappedModule> Of(ModelFamily family, GptConfiguration shape) => family switch
    {
        ModelFamily.Llama => [.. Llama(shape)],
        ModelFamily.Gpt2 => [.. Gpt2(shape)],
        _ => [.. Bert(shape)],
    };

    private static IEnumerable<MappedModule> Llama(GptConfiguration shape)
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
        yield return new($"layers.{shape.Layers + 1}.projection", LanguageHead, [shape.Vocabulary, width], false);
    }

    private static IEnumerable<MappedModule> Gpt2(GptConfiguration shape)
    {
        long width = shape.Width, inner = shape.InnerWidth;
        yield return new("layers.0.tokens", "transformer.wte", [shape.Vocabulary, width], false);
        yield return new("layers.0.positions", "transformer.wpe", [shape.Context, width], false);
        for (int layer = 0; layer < shape.Layers; layer++)
        {
            string own = $"layers.{layer + 1}", stored = $"transformer.h.{layer}";
            yield return new($"{own}.norm1", $"{stored}.ln_1", [width], true);
            yield return Conv1D($"{own}.attention.query", $"{stored}.attn.c_attn", width, width) with { Parts = 3, Part = 0 };
            yield return Conv1D($"{own}.attention.key", $"{stored}.attn.c_attn", width, width) with { Parts = 3, Part = 1 };
            yield return Conv1D($"{own}.attention.value", $"{stored}.attn.c_attn", width, width) with { Parts = 3, Part = 2 };
            yield return Conv1D($"{own}.attention.output", $"{stored}.attn.c_proj", width, width);
            yield return new($"{own}.norm2", $"{stored}.ln_2", [width], true);
            yield return Conv1D($"{own}.mlp.up", $"{stored}.mlp.c_fc", inner, width);
            yield return Conv1D($"{own}.mlp.down", $"{stored}.mlp.c_proj", width, inner);
        }

        yield return new($"layers.{shape.Layers + 1}.norm", "transformer.ln_f", [width], true);
        yield return new($"layers.{shape.Layers + 1}.projection", LanguageHead, [shape.Vocabulary, width], false);

        static MappedModule Conv1D(string own, string stored, long outputs, long inputs) =>
            new(own, stored, [outputs, inputs], true) { IsTransposed = true };
    }

    private static IEnumerable<MappedModule> Bert(GptConfiguration shape)
    {
        long width = shape.Width, inner = shape.InnerWidth;
        yield return new("layers.0.tokens", "bert.embeddings.word_embeddings", [shape.Vocabulary, width], false);
        yield return new("layers.0.positions", "bert.embeddings.position_embeddings", [shape.Context, width], false);
        yield return new("layers.0.types", "bert.embeddings.token_type_embeddings", [shape.Encoder!.TokenTypes, width], false);
        yield return new("layers.0.norm", "bert.embeddings.LayerNorm", [width], true);
        for (int layer = 0; layer < shape.Layers; layer++)
        {
            string own = $"layers.{layer + 1}", stored = $"bert.encoder.layer.{layer}";
            yield return new($"{own}.attention.query", $"{stored}.attention.self.query", [width, width], true);
            yield return new($"{own}.attention.key", $"{stored}.attention.self.key", [width, width], true);
            yield return new($"{own}.attention.value", $"{stored}.attention.self.value", [width, width], true);
            yield return new($"{own}.attention.output", $"{stored}.attention.output.dense", [width, width], true);
            yield return new($"{own}.norm1", $"{stored}.attention.output.LayerNorm", [width], true);
            yield return new($"{own}.mlp.up", $"{stored}.intermediate.dense", [inner, width], true);
            yield return new($"{own}.mlp.down", $"{stored}.output.dense", [width, inner], true);
            yield return new($"{own}.norm2", $"{stored}.output.LayerNorm", [width], true);
        }

        yield return new($"layers.{shape.Layers + 1}.pooler", Pooler, [width, width], true);
        yield return new($"layers.{shape.Layers + 1}.classifier", Classifier, [shape.Encoder.Labels, width], true);
    }
}
