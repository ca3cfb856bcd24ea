using Skein.Training.Kernels.Activations;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Pretrained.Families;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>Describes a model's shape to llama.cpp, and refuses the settings that its architectures lack.</summary>
internal static class GgufArchitecture
{
    public const string LlamaName = "llama";

    /// <summary>The end of every refusal.</summary>
    public const string Remedy = "use --format huggingface instead";

    /// <summary>Returns llama.cpp's name for a model's architecture.</summary>
    /// <exception cref="InvalidDataException">The model is of another family.</exception>
    public static string FindName(PretrainedModel model) => model.ModelType switch
    {
        "llama" or "mistral" => LlamaName,
        "qwen2" or "qwen3" => model.ModelType,
        _ => throw model.ConfigJson.Invalid("model_type", $"Skein writes GGUF only for llama, mistral, qwen2 and qwen3: {Remedy}"),
    };

    /// <exception cref="InvalidDataException">llama.cpp would compute other logits.</exception>
    public static void Describe(PretrainedModel model, GgufHeader header, List<Notice> notices)
    {
        string name = FindName(model);
        GptConfiguration shape = model.Config.Shape;
        Check(name, shape, model.ConfigJson);
        header.Add("general.architecture", name);
        header.Add($"{name}.vocab_size", shape.Vocabulary);
        header.Add($"{name}.context_length", LimitContext(shape, notices));
        header.Add($"{name}.block_count", shape.Layers);
        header.Add($"{name}.embedding_length", shape.Width);
        header.Add($"{name}.feed_forward_length", shape.InnerWidth);
        header.Add($"{name}.attention.head_count", shape.Heads);
        header.Add($"{name}.attention.head_count_kv", shape.KeyValueHeads);
        header.Add($"{name}.attention.key_length", shape.HeadWidth);
        header.Add($"{name}.attention.value_length", shape.HeadWidth);
        header.Add($"{name}.attention.layer_norm_rms_epsilon", shape.NormEpsilon);
        header.Add($"{name}.rope.dimension_count", shape.HeadWidth);
        header.Add($"{name}.rope.freq_base", shape.Rotary!.Base);
        // Llama 3's scaling is a tensor instead.
        if (shape.Rotary is not { Ramp: null, Factor: not 1 }) return;
        header.Add($"{name}.rope.scaling.type", "linear");
        header.Add($"{name}.rope.scaling.factor", shape.Rotary.Factor);
    }

    private static void Check(string name, GptConfiguration shape, SettingsFile config)
    {
        if (shape.Activation != Activation.Silu) throw Refuse(config, "hidden_act", "has only silu");
        if (name == LlamaName) return;

        SettingsFile rope = ConfigFields.RopeOf(config);
        if (shape.Rotary!.Ramp is not null) throw Refuse(rope, ConfigFields.RopeTypeField(rope), "lacks this scaling");
        if (shape.HasOutputBias) throw Refuse(config, "attention_bias", "lacks these biases");
        if (name == "qwen2" && shape.Heads * shape.HeadWidth != shape.Width)
        {
            throw Refuse(config, "head_dim", $"needs hidden_size / num_attention_heads ({shape.Width} / {shape.Heads})");
        }

        InvalidDataException Refuse(SettingsFile file, string field, string problem) =>
            file.Invalid(field, $"llama.cpp's {name} {problem}: {Remedy}");
    }

    // Within the window, full attention gives the same logits.
    private static int LimitContext(GptConfiguration shape, List<Notice> notices)
    {
        if (shape.Windows.Min() is not { } window || window >= shape.Context) return shape.Context;
        notices.Add(NoticeCode.Truncated,
            $"llama.cpp ignores this model's sliding_window, so the file's context is {window:N0} tokens instead of {shape.Context:N0}");
        return window;
    }
}
