using Skein.Training.Kernels.Activations;
using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>BERT as a text classifier.</summary>
internal static class Bert
{
    private static readonly string[] Classes = ["BertForSequenceClassification", "BertModel", "BertForMaskedLM", "BertForPreTraining"];

    public static PretrainedFamily Family => new(
        "bert", Classes, static file => Read(file, usualPadding: 0),
        static shape => Modules(shape, "bert", pooler: "bert.pooler.dense", classifier: "classifier"))
    {
        Kind = ModelFamily.Bert,
        Prefix = "bert.",
        UnusedWeights = @"^bert\.embeddings\.(position|token_type)_ids$|^cls\.",
    };

    public static GptConfiguration Read(SettingsFile file, int usualPadding)
    {
        file.Require("position_embedding_type", "\"absolute\"");
        file.Require("is_decoder", "false");
        double dropout = file.Rate("hidden_dropout_prob") ?? 0.1;
        (int vocabulary, int padding) = (file.Count("vocab_size") ?? 30_522, file.Count("pad_token_id", 0) ?? usualPadding);
        if (padding >= vocabulary) throw file.Invalid("pad_token_id", $"it must be less than the vocab_size of {vocabulary}");
        return new GptConfiguration
        {
            Vocabulary = vocabulary,
            Context = file.Count("max_position_embeddings") ?? 512,
            Layers = LayersOf(file, "num_hidden_layers") ?? 12,
            Width = file.Count("hidden_size") ?? 768,
            Heads = file.Count("num_attention_heads") ?? 12,
            InnerWidth = file.Count("intermediate_size") ?? 3_072,
            Activation = ActivationOf(file, "hidden_act", Activation.Gelu),
            Positions = PositionEncoding.Learned,
            Normalization = Normalization.Layer,
            HasBias = true,
            NormEpsilon = file.Positive("layer_norm_eps") ?? 1e-12,
            Dropout = dropout,
            AttentionDropout = file.Rate("attention_probs_dropout_prob") ?? 0.1,
            Encoder = new(file.Count("type_vocab_size") ?? 2, padding, file.Rate("classifier_dropout") ?? dropout),
        };
    }

    public static IEnumerable<MappedModule> Modules(GptConfiguration shape, string root, string pooler, string classifier)
    {
        long width = shape.Width, inner = shape.InnerWidth, positions = shape.Encoder!.FirstPosition + shape.Context;
        yield return new("layers.0.tokens", $"{root}.embeddings.word_embeddings", [shape.Vocabulary, width], false);
        yield return new("layers.0.positions", $"{root}.embeddings.position_embeddings", [positions, width], false);
        yield return new("layers.0.types", $"{root}.embeddings.token_type_embeddings", [shape.Encoder.TokenTypes, width], false);
        yield return new("layers.0.norm", $"{root}.embeddings.LayerNorm", [width], true);
        for (int layer = 0; layer < shape.Layers; layer++)
        {
            string own = $"layers.{layer + 1}", stored = $"{root}.encoder.layer.{layer}";
            yield return new($"{own}.attention.query", $"{stored}.attention.self.query", [width, width], true);
            yield return new($"{own}.attention.key", $"{stored}.attention.self.key", [width, width], true);
            yield return new($"{own}.attention.value", $"{stored}.attention.self.value", [width, width], true);
            yield return new($"{own}.attention.output", $"{stored}.attention.output.dense", [width, width], true);
            yield return new($"{own}.norm1", $"{stored}.attention.output.LayerNorm", [width], true);
            yield return new($"{own}.mlp.up", $"{stored}.intermediate.dense", [inner, width], true);
            yield return new($"{own}.mlp.down", $"{stored}.output.dense", [width, inner], true);
            yield return new($"{own}.norm2", $"{stored}.output.LayerNorm", [width], true);
        }

        yield return new($"layers.{shape.Layers + 1}.pooler", pooler, [width, width], true);
        yield return new($"layers.{shape.Layers + 1}.classifier", classifier, [shape.Encoder.Labels, width], true);
    }
}
