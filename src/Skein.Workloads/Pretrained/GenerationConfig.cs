using Skein.Workloads.Language;

namespace Skein.Workloads.Pretrained;

/// <summary>Reads <c>generation_config.json</c>.</summary>
internal static class GenerationConfig
{
    public const string Name = "generation_config.json";

    // Settings that change which tokens transformers chooses, with their neutral values.
    private static readonly (string Name, string Neutral)[] NotImplemented =
    [
        ("num_beams", "1"), ("no_repeat_ngram_size", "0"), ("min_length", "0"), ("min_new_tokens", "0"), ("bad_words_ids", "[]"),
        ("suppress_tokens", "[]"), ("begin_suppress_tokens", "[]"), ("sequence_bias", "null"), ("forced_bos_token_id", "null"),
        ("forced_eos_token_id", "null"), ("stop_strings", "[]"), ("penalty_alpha", "0"),
    ];

    /// <exception cref="InvalidDataException">A field is invalid, or would change the text and is not implemented.</exception>
    public static GenerationOptions Read(string folder, SettingsFile model)
    {
        SettingsFile file = SettingsFile.Read(Path.Combine(folder, Name));
        foreach ((string name, string neutral) in NotImplemented) file.Require(name, neutral);
        var options = new GenerationOptions
        {
            StopTokens = file.TokenIds("eos_token_id") ?? model.TokenIds("eos_token_id") ?? [],
            RepetitionPenalty = file.Positive("repetition_penalty") ?? 1,
        };
        if (file.Flag("do_sample") != true) return options;
        return options with
        {
            Temperature = file.Positive("temperature") ?? 1,
            TopK = file.Count("top_k", 0) is > 0 and var kept ? kept : null,
            TopP = file.Positive("top_p") is < 1 and var part ? part : null,
        };
    }
}
