using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretrained.Families.ConfigFields;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>Phi-3, Phi-3.5 and Phi-4-mini: Llama with fused projections, LongRoPE, and heads that may be rotated only in part.</summary>
internal static class Phi3
{
    private const string OriginalContext = "original_max_position_embeddings", PartialRotary = "partial_rotary_factor";

    public static PretrainedFamily Family => new("phi3", ["Phi3ForCausalLM", "Phi3Model"], Read, Modules) { HasBuiltInCode = true };

    private static GptConfiguration Defaults =>
        Llama.Defaults with { Vocabulary = 32_064, Context = 4_096, Width = 3_072, InnerWidth = 8_192, NormEpsilon = 1e-5 };

    private static GptConfiguration Read(SettingsFile file)
    {
        GptConfiguration shape = Decoder(file, Defaults);
        SettingsFile rope = RopeOf(file), partial = rope[PartialRotary] is null ? file : rope;
        double share = partial.Positive(PartialRotary) ?? 1;
        int width = (int)(shape.HeadWidth * Math.Min(share, 1));
        if (share > 1 || (share < 1 && (width == 0 || width % 2 != 0)))
        {
            throw partial.Invalid(PartialRotary, $"it must select an even number of the {shape.HeadWidth} elements of a head");
        }

        LongRope? scaling = rope.Text(RopeTypeField(rope)) switch
        {
            null or "default" => null,
            "longrope" or "su" or "yarn" => LongRopeOf(file, rope, width / 2, shape.Context),
            _ => throw rope.Invalid(RopeTypeField(rope), "Phi-3 has only the RoPE types default and longrope"),
        };
        return shape with
        {
            Rotary = new(rope.Positive("rope_theta") ?? file.Positive("rope_theta") ?? 10_000) { Width = width, LongRope = scaling },
            Windows = [.. Enumerable.Repeat(file.Count("sliding_window"), shape.Layers)],
            Dropout = file.Rate("resid_pdrop") ?? 0,
            EmbeddingDropout = 0,
        };
    }

    private static LongRope LongRopeOf(SettingsFile file, SettingsFile rope, int pairs, int context)
    {
        int original = file.Count(OriginalContext, 2) ?? 4_096;
        double factor = rope.Positive("factor") ?? (double)context / original;
        double magnitude = rope.Positive("attention_factor") ?? Math.Sqrt(1 + (Math.Log(Math.Max(1, factor)) / Math.Log(original)));
        return new(original, rope.Positives("short_factor", pairs), rope.Positives("long_factor", pairs), magnitude);
    }

    private static IEnumerable<MappedModule> Modules(GptConfiguration shape) => MappedModule.Fuse(
        Llama.Modules(shape).Select(static module => module.Own.Split('.')[^1] switch
        {
            var name and ("query" or "key" or "value") => module.Sibling(name, "qkv_proj"),
            var name and ("gate" or "up") => module.Sibling(name, "gate_up_proj"),
            _ => module,
        }));
}
