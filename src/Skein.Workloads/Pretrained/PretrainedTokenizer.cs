using System.Text.Json.Nodes;
using Skein.Collectives.Files;
using Skein.Workloads.Language;
using Tokenizers.HuggingFace.Tokenizer;

namespace Skein.Workloads.Pretrained;

/// <summary>A special token of a <see cref="PretrainedTokenizer"/>.</summary>
/// <param name="Text">Its text, such as <c>&lt;/s&gt;</c>.</param>
/// <param name="Id">Its id.</param>
public sealed record SpecialToken(string Text, int Id);

/// <summary>
/// The tokenizer of a Hugging Face folder, run by Hugging Face's <c>tokenizers</c> library. Like transformers, it ignores the truncation
/// and padding that <c>tokenizer.json</c> records. It does not load LibTorch. Immutable and thread-safe.
/// </summary>
public sealed class PretrainedTokenizer : TextTokenizer
{
    /// <summary>The files of a folder that belong to its tokenizer.</summary>
    internal static readonly string[] Files =
    [
        TokenizerFile.Name, ConfigFile, SpecialTokensFile, TemplateFile, Llama2cTokenizer.Name, "added_tokens.json", "vocab.txt",
        "vocab.json", "merges.txt", "tokenizer.model",
    ];

    internal const string ConfigFile = "tokenizer_config.json";

    private const string SpecialTokensFile = "special_tokens_map.json", TemplateFile = "chat_template.jinja";

    // Its finalizer frees the native tokenizer, so that this class need not be disposable.
    private readonly Tokenizer native;
    private readonly TokenizerFile file;
    private readonly int modelVocabulary;

    /// <exception cref="InvalidDataException">The folder has no tokenizer, or a damaged one.</exception>
    internal PretrainedTokenizer(string folder, SettingsFile model, int modelVocabulary)
    {
        (file, native) = TokenizerFile.Load(folder);
        this.modelVocabulary = modelVocabulary;
        SettingsFile config = SettingsFile.Read(Path.Combine(folder, ConfigFile));
        SettingsFile special = SettingsFile.Read(Path.Combine(folder, SpecialTokensFile));
        (BosToken, EosToken, PadToken) = (Find("bos_token"), Find("eos_token"), Find("pad_token"));
        ChatTemplate = ReadTemplate(Path.Combine(folder, TemplateFile), config);

        // A token is its text, or an object with the text as 'content'; without either, the model's configuration has its id.
        SpecialToken? Find(string name)
        {
            JsonNode? named = config[name] ?? special[name];
            string? text = (named is JsonObject fields ? fields["content"] : named)?.ToString();
            if (text is not null && IdOf(text) is { } id) return new(text, id);
            return model.TokenIds($"{name}_id") is [var first, ..] && file.TextOf(first) is { } known ? new(known, first) : null;
        }
    }

    /// <inheritdoc/>
    public override string Name => "pretrained";

    /// <inheritdoc/>
    public override int Vocabulary => file.Vocabulary;

    /// <summary>The beginning-of-sequence token; null if the model has none.</summary>
    public SpecialToken? BosToken { get; }

    /// <summary>The end-of-sequence token; null if the model has none.</summary>
    public SpecialToken? EosToken { get; }

    /// <summary>The padding token; null if the model has none.</summary>
    public SpecialToken? PadToken { get; }

    /// <summary>The Jinja source of the default chat template; null if the model has none.</summary>
    public string? ChatTemplate { get; }

    /// <summary>Returns the id of a token in the vocabulary, such as <c>&lt;|im_end|&gt;</c>; null if there is no such token.</summary>
    public int? IdOf(string token) => file.IdOf(token);

    /// <summary>Encodes a text with the special tokens that belong around it, like transformers' <c>tokenizer(text)</c>.</summary>
    /// <inheritdoc cref="Encode(string, bool)" path="/exception"/>
    public override IReadOnlyList<int> Encode(string text) => Encode(text, addSpecialTokens: true);

    /// <summary>Encodes a text. The text of a special token within it becomes that token.</summary>
    /// <param name="text">The text.</param>
    /// <param name="addSpecialTokens">Whether to add the tokens that the model expects around a text, such as BERT's [CLS].</param>
    /// <exception cref="InvalidDataException">The tokenizer is damaged, or yields a token that the model does not have.</exception>
    public IReadOnlyList<int> Encode(string text, bool addSpecialTokens)
    {
        ArgumentNullException.ThrowIfNull(text);
        int[] tokens = file.Encode(native, text, addSpecialTokens);
        int beyond = Array.FindIndex(tokens, id => id < 0 || id >= modelVocabulary);
        return beyond < 0 ? tokens : throw new InvalidDataException(
            $"{file.Path} encodes '{file.TextOf(tokens[beyond])}' as token {tokens[beyond]}, but the model's vocab_size is "
            + $"{modelVocabulary}: the tokenizer belongs to another model");
    }

    /// <summary>Decodes the whole text, because decoding the new tokens alone would drop their leading space.</summary>
    internal override string Continuation(List<int> tokens, int promptLength)
    {
        string whole = Decode(tokens, skipSpecialTokens: true), prompt = Decode(tokens[..promptLength], skipSpecialTokens: true);
        return whole.StartsWith(prompt, StringComparison.Ordinal)
            ? whole[prompt.Length..]
            : Decode(tokens[promptLength..], skipSpecialTokens: true);
    }

    private protected override string Join(IReadOnlyList<int> tokens) => Decode(tokens, skipSpecialTokens: false);

    private string Decode(IEnumerable<int> tokens, bool skipSpecialTokens) =>
        file.Call(() => native.Decode(tokens.Select(static id => (uint)id), skipSpecialTokens));

    private static string? ReadTemplate(string path, SettingsFile config)
    {
        if (File.Exists(path)) return System.Text.Encoding.UTF8.GetString(BoundedFile.ReadAllBytes(path)).ReplaceLineEndings("\n");
        return config["chat_template"] is JsonArray named
            ? named.OfType<JsonObject>().FirstOrDefault(static entry => entry["name"]?.ToString() == "default")?["template"]?.ToString()
            : config.Text("chat_template");
    }
}
