using Skein.Training.Kernels.Activations;
using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>DistilBERT as a text classifier: BERT without token types, under other names.</summary>
internal static class DistilBert
{
    private static readonly string[] Classes = ["DistilBertForSequenceClassification", "DistilBertModel", "DistilBertForMaskedLM"];

    // BERT's names, of which the longer come first, and DistilBERT's.
    private static readonly (string Bert, string Own)[] Names =
    [
        ("encoder.layer", "transformer.layer"), ("self.query", "q_lin"), ("self.key", "k_lin"), ("self.value", "v_lin"),
        ("attention.output.dense", "attention.out_lin"), ("attention.output.LayerNorm", "sa_layer_norm"),
        ("intermediate.dense", "ffn.lin1"), ("output.dense", "ffn.lin2"), ("output.LayerNorm", "output_layer_norm"),
    ];

    public static PretrainedFamily Family => new("distilbert", Classes, Read, Modules)
    {
        Kind = ModelFamily.Bert,
        Prefix = "distilbert.",
        UnusedWeights = @"^distilbert\.embeddings\.position_ids$|^vocab_(transform|layer_norm|projector)\.",
    };

    private static GptConfiguration Read(SettingsFile file)
    {
        GptConfiguration shape = Bert.Read(file, usualPadding: 0);
        return shape with
        {
            Layers = LayersOf(file, "num_hidden_layers") ?? LayersOf(file, "n_layers") ?? 6,
            Width = file.Count("hidden_size") ?? file.Count("dim") ?? 768,
            Heads = file.Count("num_attention_heads") ?? file.Count("n_heads") ?? 12,
            InnerWidth = file.Count("hidden_dim") ?? 3_072,
            Activation = ActivationOf(file, "activation", Activation.Gelu),
            NormEpsilon = 1e-12,
            Dropout = file.Rate("dropout") ?? 0.1,
            AttentionDropout = file.Rate("attention_dropout") ?? 0.1,
            Encoder = new(TokenTypes: 0, shape.Encoder!.PaddingToken, file.Rate("seq_classif_dropout") ?? 0.2) { PoolsWithRelu = true },
        };
    }

    private static IEnumerable<MappedModule> Modules(GptConfiguration shape) =>
        Bert.Modules(shape, "distilbert", pooler: "pre_classifier", classifier: "classifier")
            .Where(static module => module.Own != "layers.0.types")
            .Select(static module => module with { Stored = Names.Aggregate(module.Stored, Rename) });

    private static string Rename(string name, (string Bert, string Own) part) =>
        name.Replace(part.Bert, part.Own, StringComparison.Ordinal);
}
