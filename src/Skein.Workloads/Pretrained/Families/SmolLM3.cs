using System.Text.Json.Nodes;
using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>SmolLM3: Llama in which every fourth layer has no position embeddings.</summary>
internal static class SmolLM3
{
    // Despite its name, 1 marks a layer that has RoPE.
    private const string RopeLayers = "no_rope_layers";

    public static PretrainedFamily Family => new("smollm3", ["SmolLM3ForCausalLM", "SmolLM3Model"], Read, Llama.Modules);

    private static GptConfiguration Defaults =>
        Llama.Defaults with { Vocabulary = 128_256, Context = 32_768, Layers = 36, Width = 2_048, Heads = 16, TiesEmbeddings = true };

    private static GptConfiguration Read(SettingsFile file)
    {
        GptConfiguration shape = WithAttentionBias(WithRotary(Decoder(file, Defaults, keyValueHeads: 4), file, 2_000_000), file);
        int period = file.Count("no_rope_layer_interval") ?? 4;
        bool[] hasRope = file[RopeLayers] switch
        {
            null => [.. Enumerable.Range(1, shape.Layers).Select(layer => layer % period != 0)],
            JsonArray flags when flags.Count >= shape.Layers && flags.All(static flag => flag?.ToJsonString() is "0" or "1") =>
                [.. flags.Take(shape.Layers).Select(static flag => flag!.ToJsonString() == "1")],
            _ => throw file.Invalid(RopeLayers, $"it must have {shape.Layers} entries of 0 or 1"),
        };
        int? window = file.Flag("use_sliding_window") == true ? file.Count("sliding_window") : null;
        return shape with
        {
            HasBias = file.Flag("mlp_bias") ?? false,
            BlockRotaries = [.. hasRope.Select(has => has ? shape.Rotary : null)],
            Windows = WindowsOf(file, shape.Layers, window, layer => !hasRope[layer]),
        };
    }
}
