using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>Qwen2, which has biases on queries, keys and values, and Qwen3, which normalizes queries and keys instead.</summary>
internal static class Qwen
{
    public static PretrainedFamily Family2 =>
        new("qwen2", ["Qwen2ForCausalLM", "Qwen2Model"], static file => Read(file) with { HasQueryBias = true }, Llama.Modules);

    public static PretrainedFamily Family3 => new("qwen3", ["Qwen3ForCausalLM", "Qwen3Model"], Read3, Llama.Modules);

    private static GptConfiguration Read(SettingsFile file)
    {
        GptConfiguration shape =
            Decoder(file, Llama.Defaults with { Vocabulary = 151_936, InnerWidth = 22_016, Context = 32_768 }, keyValueHeads: 32);
        int? window = file.Flag("use_sliding_window") == true ? WindowOf(file) : null;
        int first = file.Count("max_window_layers", 0) ?? 28;
        return WithRotary(shape, file) with { Windows = WindowsOf(file, shape.Layers, window, layer => layer >= first) };
    }

    private static GptConfiguration Read3(SettingsFile file) =>
        WithAttentionBias(Read(file), file) with { NormalizesQueries = true, HeadWidth = file.Count("head_dim") ?? 128 };
}
