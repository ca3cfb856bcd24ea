using System.Globalization;
using Skein.Workloads.Language;

namespace Skein.Workloads.Pretrained;

/// <summary>The architectures that <see cref="PretrainedModel"/> loads.</summary>
public enum ModelFamily
{
    /// <summary>Llama 2 and 3, Mistral, Qwen2 and Qwen3: causal language models.</summary>
    Llama,

    /// <summary>GPT-2: a causal language model.</summary>
    Gpt2,

    /// <summary>BERT: an encoder, used as a text classifier.</summary>
    Bert,
}

/// <summary>The meaning of a <c>config.json</c>. Missing fields have the defaults of transformers.</summary>
/// <param name="Type">The <c>model_type</c>.</param>
/// <param name="Family">The family of that type.</param>
/// <param name="Architecture">The transformers class of the model with its head.</param>
/// <param name="Shape">The same model as a <see cref="Gpt"/>.</param>
internal sealed record ModelConfig(string Type, ModelFamily Family, string Architecture, GptConfiguration Shape)
{
    private const int MostLayers = 1024;

    /// <exception cref="InvalidDataException">A field is invalid, or would change the result and is not implemented.</exception>
    public static ModelConfig Of(SettingsFile file)
    {
        ModelConfig config = file.Text("model_type") switch
        {
            "llama" => new("llama", ModelFamily.Llama, "LlamaForCausalLM", Llama(file)),
            "mistral" => new("mistral", ModelFamily.Llama, "MistralForCausalLM", Mistral(file)),
            "qwen2" => new("qwen2", ModelFamily.Llama, "Qwen2ForCausalLM", Qwen(file) with { HasQueryBias = true }),
            "qwen3" => new("qwen3", ModelFamily.Llama, "Qwen3ForCausalLM", Qwen3(file)),
            "gpt2" => new("gpt2", ModelFamily.Gpt2, "GPT2LMHeadModel", Gpt2(file)),
            "bert" => new("bert", ModelFamily.Bert, "BertForSequenceClassification", Bert(file)),
            _ => throw file.Invalid(
                "model_type",
                "Skein loads only llama, mistral, qwen2, qwen3, gpt2 and bert"
                + (file.Texts("architectures") is [var named, ..] ? $", not {named}" : "")),
        };
        string[] classes = config.Family == ModelFamily.Bert
            ? [config.Architecture, "BertModel", "BertForMaskedLM", "BertForPreTraining"]
            : [config.Architecture, $"{config.Architecture[..config.Type.Length]}Model"];
        if (file.Texts("architectures")?.Except(classes, StringComparer.OrdinalIgnoreCase).Any() == true)
        {
            throw file.Invalid("architectures", $"of this model type Skein loads only {string.Join(", ", classes)}");
        }

        if (file["quantization_config"] is not null)
        {
            throw file.Invalid("quantization_config", "Skein does not load quantized weights: use the model's fp32, fp16 or bf16 version");
        }

        if (file.Section("auto_map")?.Fields.Any(static entry => entry.Key.StartsWith("AutoModel", StringComparison.Ordinal)) == true)
        {
            throw file.Invalid("auto_map", $"Skein cannot run a model's own Python code; remove the field to load it as {config.Type}");
        }

        file.Require("add_cross_attention", "false");
        file.Require("is_encoder_decoder", "false");
        file.Require("pruned_heads", "{}");
        if (config.Family != ModelFamily.Bert) file.Require("is_causal", "true");
        try
        {
            config.Shape.Validate();
            if ((long)config.Shape.Heads * config.Shape.HeadWidth > int.MaxValue) throw new ArgumentException("'head_dim' is too large");
        }
        catch (ArgumentException error)
        {
            throw new InvalidDataException($"{file.Path}: {error.Message}", error);
        }

        return config with { Shape = config.Shape with { IsPretrained = true } };
    }

    /// <summary>Returns the names in <c>id2label</c> by class; empty if there are none.</summary>
    public static string[] LabelsOf(SettingsFile file) => file.Section("id2label") is not { } names ? [] :
    [
        .. Enumerable.Range(0, names.Fields.Count).Select(id => names[id.ToString(CultureInfo.InvariantCulture)]?.ToString()
            ?? throw file.Invalid("id2label", $"it must name every class, and lacks {id}")),
    ];

    private static GptConfiguration Llama(SettingsFile file) =>
        WithAttentionBias(Decoder(file, 32_000, 11_008, 2_048, null), file) with { HasBias = file.Flag("mlp_bias") ?? false };

    private static GptConfiguration Mistral(SettingsFile file)
    {
        GptConfiguration shape = Decoder(file, 32_000, 14_336, 131_072, 8);
        int? window = WindowOf(file);
        string kind = window is null ? "full_attention" : "sliding_attention";
        return file.Texts("layer_types")?.Any(type => type != kind) == true
            ? throw file.Invalid("layer_types", $"every layer of a Mistral model must be {kind}")
            : shape with { Windows = [.. Enumerable.Repeat(window, shape.Layers)] };
    }

    private static GptConfiguration Qwen(SettingsFile file)
    {
        GptConfiguration shape = Decoder(file, 151_936, 22_016, 32_768, 32);
        int? window = file.Flag("use_sliding_window") == true ? WindowOf(file) : null;
        int first = file.Count("max_window_layers", 0) ?? 28;
        string[]? types = file.Texts("layer_types");
        string[] known = window is null ? ["full_attention"] : ["full_attention", "sliding_attention"];
        if (types is not null && (types.Length != shape.Layers || types.Except(known).Any()))
        {
            throw file.Invalid(
                "layer_types", $"it must have {shape.Layers} entries of full_attention or, with use_sliding_window, sliding_attention");
        }

        return shape with
        {
            Windows = [.. Enumerable.Range(0, shape.Layers).Select(layer => IsWindowed(layer) ? window : null)],
        };

        bool IsWindowed(int layer) => types is null ? layer >= first : types[layer] == "sliding_attention";
    }

    private static GptConfiguration Qwen3(SettingsFile file) =>
        WithAttentionBias(Qwen(file), file) with { NormalizesQueries = true, HeadWidth = file.Count("head_dim") ?? 128 };

    private static GptConfiguration Decoder(SettingsFile file, int vocabulary, int inner, int context, int? keyValueHeads)
    {
        int heads = file.Count("num_attention_heads") ?? 32;
        var shape = new GptConfiguration
        {
            Vocabulary = file.Count("vocab_size") ?? vocabulary,
            Context = file.Count("max_position_embeddings") ?? context,
            Layers = LayersOf(file, "num_hidden_layers") ?? 32,
            Width = file.Count("hidden_size") ?? 4_096,
            Heads = heads,
            KeyValueHeads = (file.Fields.ContainsKey("num_key_value_heads") ? file.Count("num_key_value_heads") : keyValueHeads) ?? heads,
            InnerWidth = file.Count("intermediate_size") ?? inner,
            Activation = ActivationOf(file, "hidden_act", Activation.Silu),
            IsGated = true,
            NormEpsilon = file.Positive("rms_norm_eps") ?? 1e-6,
            TiesEmbeddings = file.Flag("tie_word_embeddings") ?? false,
            AttentionDropout = file.Rate("attention_dropout") ?? 0,
        };
        shape = shape with { Rotary = RotaryOf(file, shape.Context) };
        return file.Count("head_dim") is { } headWidth ? shape with { HeadWidth = headWidth } : shape;
    }

    private static GptConfiguration Gpt2(SettingsFile file)
    {
        file.Require("scale_attn_weights", "true");
        file.Require("scale_attn_by_inverse_layer_idx", "false");
        int width = file.Count("hidden_size") ?? file.Count("n_embd") ?? 768;
        int context = file.Count("max_position_embeddings") ?? file.Count("n_positions") ?? 1_024;
        return GptConfiguration.Gpt2(file.Count("vocab_size") ?? 50_257, context) with
        {
            Layers = LayersOf(file, "num_hidden_layers") ?? LayersOf(file, "n_layer") ?? 12,
            Width = width,
            Heads = file.Count("num_attention_heads") ?? file.Count("n_head") ?? 12,
            InnerWidth = file.Count("n_inner") ?? 4 * width,
            Activation = ActivationOf(file, "activation_function", Activation.GeluTanh),
            NormEpsilon = file.Positive("layer_norm_epsilon") ?? 1e-5,
            TiesEmbeddings = file.Flag("tie_word_embeddings") ?? true,
            Dropout = file.Rate("resid_pdrop") ?? 0.1,
            EmbeddingDropout = file.Rate("embd_pdrop") ?? 0.1,
            AttentionDropout = file.Rate("attn_pdrop") ?? 0.1,
        };
    }

    private static GptConfiguration Bert(SettingsFile file)
    {
        file.Require("position_embedding_type", "\"absolute\"");
        file.Require("is_decoder", "false");
        double dropout = file.Rate("hidden_dropout_prob") ?? 0.1;
        (int vocabulary, int padding) = (file.Count("vocab_size") ?? 30_522, file.Count("pad_token_id", 0) ?? 0);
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

    private static GptConfiguration WithAttentionBias(GptConfiguration shape, SettingsFile file)
    {
        bool hasBias = file.Flag("attention_bias") ?? false;
        return shape with { HasQueryBias = hasBias, HasOutputBias = hasBias };
    }

    // An explicit null turns the window off, but a missing field does not.
    private static int? WindowOf(SettingsFile file) => file.Fields.ContainsKey("sliding_window") ? file.Count("sliding_window") : 4_096;

    private static int? LayersOf(SettingsFile file, string name) =>
        file.Count(name) > MostLayers ? throw file.Invalid(name, $"the limit is {MostLayers}") : file.Count(name);

    private static Activation ActivationOf(SettingsFile file, string name, Activation usual) => file.Text(name) switch
    {
        null => usual,
        "gelu" => Activation.Gelu,
        "gelu_new" or "gelu_pytorch_tanh" => Activation.GeluTanh,
        "silu" or "swish" => Activation.Silu,
        "relu" => Activation.Relu,
        _ => throw file.Invalid(name, "Skein implements only gelu, gelu_new, gelu_pytorch_tanh, silu, swish and relu"),
    };

    // transformers 4 wrote rope_theta and rope_scaling; transformers 5 writes both into rope_parameters.
    private static RotaryScheme RotaryOf(SettingsFile file, int context)
    {
        SettingsFile rope = file.Section("rope_scaling") is { Fields.Count: > 0 } scaling
            ? scaling
            : file.Section("rope_parameters") ?? new(file.Path, []);
        file.Require("partial_rotary_factor", "1");
        rope.Require("partial_rotary_factor", "1");
        rope.Require("full_attention", "null");
        rope.Require("sliding_attention", "null");
        double theta = rope.Positive("rope_theta") ?? file.Positive("rope_theta") ?? 10_000;
        string field = rope["rope_type"] is null ? "type" : "rope_type";
        switch (rope.Text(field))
        {
            case null or "default":
                return new(theta);
            case "linear":
                return new(theta, Needed("factor"));
            case "llama3":
                const string Original = "original_max_position_embeddings";
                (double low, double high) = (Needed("low_freq_factor"), Needed("high_freq_factor"));
                return high > low
                    ? new(theta, Needed("factor"), (low, high, file.Count(Original) ?? rope.Count(Original) ?? context))
                    : throw rope.Invalid("high_freq_factor", "it must exceed low_freq_factor");
            default:
                throw rope.Invalid(field, "Skein implements only the RoPE types default, linear and llama3");
        }

        double Needed(string name) => rope.Positive(name) ?? throw rope.Invalid(name, $"the RoPE type {rope.Text(field)} needs it");
    }
}
