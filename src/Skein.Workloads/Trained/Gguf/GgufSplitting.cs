using System.Text.Json.Nodes;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>The places at which a SentencePiece-style tokenizer inserts a space.</summary>
internal enum SpacePrefix
{
    /// <summary>Nowhere.</summary>
    Never,

    /// <summary>Before a text and after every added token. This is llama.cpp's only alternative.</summary>
    Always,

    /// <summary>The same, unless a space is there already.</summary>
    WhereMissing,

    /// <summary>Only before a text that starts with neither a space nor an added token.</summary>
    First,
}

/// <summary>
/// The counterpart in llama.cpp of a tokenizer's normalizer and pre-tokenizer. A GGUF file cannot define them, but only name built-in ones.
/// </summary>
/// <param name="PreTokenizer">The name of a byte-level pre-tokenizer; null for SentencePiece.</param>
/// <param name="Prefix">The places at which the original inserts a space.</param>
internal sealed record GgufSplitting(string? PreTokenizer, SpacePrefix Prefix = SpacePrefix.Never)
{
    private const string Composition = "NFC";

    // llama.cpp knows more, but only approximates several, such as GPT-4o's and Tekken.
    private static readonly Dictionary<string, GgufSplitting> Known = new()
    {
        ["ByteLevel(use_regex)"] = new("gpt-2"),
        ["Digits(individual_digits), ByteLevel(use_regex)"] = new("smollm"),
        [$"Split({TokenizerClass.QwenWords}, Isolated), ByteLevel"] = new("qwen2"),
        [$"Split({BytePairTrainer.WordPattern}, Isolated), ByteLevel"] = new("qwen35"),
        [$"Split({TokenizerClass.Llama3Words}, Isolated), ByteLevel, ignore_merges"] = new("llama-bpe"),
        [$"Split({TokenizerClass.Llama3Words}, Isolated), ByteLevel"] = new("smaug-bpe"),
        ["Prepend(▁), Replace( , ▁)"] = new(null, SpacePrefix.Always),
        ["Replace( , ▁)"] = new(null, SpacePrefix.Never),
        ["Metaspace(▁, always)"] = new(null, SpacePrefix.WhereMissing),
        ["Metaspace(▁, first)"] = new(null, SpacePrefix.First),
        ["Metaspace(▁, never)"] = new(null, SpacePrefix.Never),
    };

    /// <exception cref="InvalidDataException">llama.cpp has no counterpart.</exception>
    public static GgufSplitting Find(SettingsFile content, GgufVocabulary vocabulary, List<Notice> notices)
    {
        JsonObject[] settings = [.. TokenizerClass.Steps(content["normalizer"]), .. TokenizerClass.Steps(content["pre_tokenizer"])];
        List<string> steps = [.. settings.Select(step => Spell(new(content.Path, step), vocabulary))];
        if (content.Section("model")!.Flag("ignore_merges") == true) steps.Add("ignore_merges");
        if (steps.Remove(Composition))
        {
            notices.Add(NoticeCode.Tokenization,
                "llama.cpp skips the tokenizer's NFC normalization, so decomposed accents get other tokens: normalize such prompts first");
        }

        string pipeline = string.Join(", ", steps);
        return Known.GetValueOrDefault(pipeline) ?? throw new InvalidDataException(
            $"{content.Path} normalizes and splits text with [{pipeline}], but Skein writes GGUF only for the rules of GPT-2, SmolLM, "
            + $"Qwen, Llama 2 and Llama 3: {GgufArchitecture.Remedy}");
    }

    // A step's type, with the settings that change the tokens.
    private static string Spell(SettingsFile step, GgufVocabulary vocabulary)
    {
        string type = step.Text("type") ?? "a step without a type";
        string?[] settings = type switch
        {
            "ByteLevel" => [NameIfSet("add_prefix_space"), NameIfSet("use_regex")],
            "Digits" => [NameIfSet("individual_digits")],
            "Split" => [ReadPattern(), step.Text("behavior"), NameIfSet("invert")],
            "Prepend" => [step.Text("prepend")],
            "Replace" => [ReadPattern(), step.Text("content")],
            "Metaspace" => [step.Text("replacement"), step.Text("prepend_scheme") ?? "always", SpansWords() ? NameIfSet("split") : null],
            _ => [],
        };
        string list = string.Join(", ", settings.OfType<string>());
        return list.Length == 0 ? type : $"{type}({list})";

        // The optional flags default to true.
        string? NameIfSet(string flag) => step.Flag(flag) == false ? null : flag;

        string? ReadPattern() => step.Section("pattern")?.Fields.FirstOrDefault().Value?.ToString();

        bool SpansWords() => vocabulary.Pieces.Any(static piece => piece.LastIndexOf('▁') > 0);
    }
}
