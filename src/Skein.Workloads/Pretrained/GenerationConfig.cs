using System.Text.Json.Nodes;
using Skein.Workloads.Language;

namespace Skein.Workloads.Pretrained;

/// <summary>Reads <c>generation_config.json</c>, with the defaults of transformers.</summary>
/// <remarks>
/// It uses the end-of-sequence tokens, <c>max_new_tokens</c>, <c>repetition_penalty</c>, <c>temperature</c>, <c>top_k</c> (default 50),
/// <c>top_p</c> and <c>min_p</c>. Without <c>do_sample</c>, decoding is greedy. Beam search and token constraints are refused.
/// </remarks>
internal static class GenerationConfig
{
    public const string Name = "generation_config.json";

    private const int UsualTopK = 50;

    // Settings that change which tokens transformers chooses, with their neutral values.
    private static readonly (string Name, string Neutral)[] NotImplemented =
    [
        ("num_beams", "1"), ("no_repeat_ngram_size", "0"), ("min_length", "0"), ("min_new_tokens", "0"), ("bad_words_ids", "[]"),
        ("suppress_tokens", "[]"), ("begin_suppress_tokens", "[]"), ("sequence_bias", "null"), ("forced_bos_token_id", "null"),
        ("forced_eos_token_id", "null"), ("stop_strings", "[]"), ("penalty_alpha", "0"),
    ];

    // Further ones, which are reported instead of refused.
    private static readonly (string Name, string Neutral)[] NotApplied =
    [
        ("typical_p", "1"), ("epsilon_cutoff", "0"), ("eta_cutoff", "0"), ("top_h", "null"), ("encoder_repetition_penalty", "1"),
        ("encoder_no_repeat_ngram_size", "0"), ("exponential_decay_length_penalty", "null"), ("guidance_scale", "1"),
        ("force_words_ids", "[]"), ("dola_layers", "null"), ("watermarking_config", "null"), ("token_healing", "false"),
        ("max_time", "null"), ("max_length", "null"), ("num_return_sequences", "1"),
    ];

    /// <exception cref="InvalidDataException">A field is invalid, or would change the text and is not implemented.</exception>
    public static GenerationOptions Read(string folder, SettingsFile model)
    {
        SettingsFile file = SettingsFile.Read(Path.Combine(folder, Name));
        foreach ((string name, string neutral) in NotImplemented) file.Require(name, neutral);
        // Older folders have the settings in config.json.
        if (!File.Exists(file.Path)) file = model;
        var options = new GenerationOptions
        {
            StopTokens = StopTokens(file, model),
            RepetitionPenalty = file.Positive("repetition_penalty") ?? 1,
            Temperature = file.Flag("do_sample") == true ? file.Positive("temperature") ?? 1 : 0,
            TopK = (file.Number("top_k") ?? UsualTopK) is >= 1 and var kept ? (int)kept : null,
            TopP = file.Number("top_p") is > 0 and < 1 and var part ? part : null,
            MinP = file.Number("min_p") is < 0 or > 1 ? throw file.Invalid("min_p", "it must be from 0 to 1") : file.Number("min_p") ?? 0,
        };
        return file.Count("max_new_tokens") is { } max ? options with { Tokens = Math.Min(max, GenerationOptions.MostTokens) } : options;
    }

    /// <summary>Returns the tokens that end a text, from <c>generation_config.json</c> or else <c>config.json</c>.</summary>
    public static int[] StopTokens(SettingsFile file, SettingsFile model) =>
        file.TokenIds("eos_token_id") ?? model.TokenIds("eos_token_id") ?? [];

    /// <summary>Returns the names of a folder's settings that <see cref="Read"/> leaves out.</summary>
    public static string[] Unused(string folder)
    {
        SettingsFile file = SettingsFile.Read(Path.Combine(folder, Name));
        return
        [
            .. NotApplied.Where(setting => file[setting.Name] is { } value && !JsonNode.DeepEquals(value, JsonNode.Parse(setting.Neutral)))
                .Select(static setting => setting.Name),
        ];
    }
}
