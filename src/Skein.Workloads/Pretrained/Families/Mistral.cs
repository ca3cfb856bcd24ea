using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>Mistral: Llama with one sliding window in all layers.</summary>
internal static class Mistral
{
    public static PretrainedFamily Family => new("mistral", ["MistralForCausalLM", "MistralModel"], Read, Llama.Modules);

    private static GptConfiguration Read(SettingsFile file)
    {
        GptConfiguration shape = Decoder(file, Llama.Defaults with { InnerWidth = 14_336, Context = 131_072 }, keyValueHeads: 8);
        int? window = WindowOf(file);
        string kind = window is null ? FullAttention : SlidingAttention;
        return file.Texts("layer_types")?.Any(type => type != kind) == true
            ? throw file.Invalid("layer_types", $"every layer of a Mistral model must be {kind}")
            : WithRotary(shape, file) with { Windows = [.. Enumerable.Repeat(window, shape.Layers)] };
    }
}
