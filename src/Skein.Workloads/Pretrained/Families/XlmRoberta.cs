using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>XLM-RoBERTa as a text classifier: BERT whose positions are numbered from the padding token on.</summary>
internal static class XlmRoberta
{
    private static readonly string[] Classes = ["XLMRobertaForSequenceClassification", "XLMRobertaModel", "XLMRobertaForMaskedLM"];

    public static PretrainedFamily Family => new(
        "xlm-roberta", Classes, Read,
        static shape => Bert.Modules(shape, "roberta", pooler: "classifier.dense", classifier: "classifier.out_proj"))
    {
        Kind = ModelFamily.Bert,
        Prefix = "roberta.",
        UnusedWeights = @"^roberta\.embeddings\.(position|token_type)_ids$|^roberta\.pooler\.|^lm_head\.",
    };

    private static GptConfiguration Read(SettingsFile file)
    {
        GptConfiguration shape = Bert.Read(file, usualPadding: 1);
        EncoderSettings encoder = shape.Encoder! with { CountsFromPadding = true };
        return shape.Context > encoder.FirstPosition
            ? shape with { Context = shape.Context - encoder.FirstPosition, Encoder = encoder }
            : throw file.Invalid("max_position_embeddings", $"it must exceed the first position, {encoder.FirstPosition}");
    }
}
