using Skein.Preprocessing.Csv;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>Makes llama.cpp stop where Skein does. A file declares up to three stop tokens, and llama.cpp knows others by name.</summary>
internal static class GgufStopTokens
{
    private static readonly string[] Roles = ["eos", "eot", "eom"];

    private static readonly string[] KnownByName =
    [
        "<|endoftext|>", "<|end_of_text|>", "<|im_end|>", "<|eot_id|>", "<|eom_id|>", "<|end|>", "<end_of_turn>", "<EOT>", "</s>", "<eos>",
    ];

    /// <summary>Adds the stop tokens to the header, and returns the one that is the file's end-of-sequence token.</summary>
    /// <exception cref="InvalidDataException">The model has none, or too many.</exception>
    public static int Describe(PretrainedModel model, GgufHeader header, List<Notice> notices)
    {
        PretrainedTokenizer tokenizer = model.Tokenizer;
        int[] stops = [.. model.ReadGenerationOptions().StopTokens.Where(HasEmbedding).Distinct()];
        int[] named = [.. KnownByName.Select(tokenizer.IdOf).OfType<int>()];
        int[] declared = [.. stops.OrderBy(id => id != tokenizer.EosToken?.Id).ThenBy(named.Contains).Take(Roles.Length)];
        if (declared.Length == 0 && tokenizer.EosToken is { } end && HasEmbedding(end.Id)) declared = [end.Id];
        if (declared.Length == 0)
        {
            throw new InvalidDataException(
                $"{model.Folder} has no end-of-sequence token, so llama.cpp would stop at an arbitrary one: set eos_token_id in "
                + GenerationConfig.Name);
        }

        int[] effective = [.. declared.Union(named)];
        if (stops.Except(effective).Any())
        {
            throw new InvalidDataException(
                $"a GGUF file declares at most {Roles.Length} stop tokens, so llama.cpp would not stop at {List(stops.Except(effective))}: "
                + $"shorten eos_token_id in {Path.Combine(model.Folder, GenerationConfig.Name)}");
        }

        int[] extra = [.. effective.Except(stops)];
        if (extra.Length > 0) notices.Add(NoticeCode.Export, $"llama.cpp also treats {List(extra)} as the end of a text");
        foreach ((string role, int id) in Roles.Zip(declared)) header.Add($"tokenizer.ggml.{role}_token_id", id);
        return declared[0];

        bool HasEmbedding(int id) => id >= 0 && id < model.Vocabulary;

        string List(IEnumerable<int> tokens) => NameLookup.List([.. tokens.Select(tokenizer.TextOf)]);
    }
}
