using System.Text.Json.Nodes;
using Skein.Core.Files;
using Skein.Workloads.Language;
using Tokenizers.HuggingFace.Tokenizer;

namespace Skein.Workloads.Pretrained;

/// <summary>A special token of a <see cref="PretrainedTokenizer"/>.</summary>
/// <param name="Text">Its text, such as <c>&lt;/s&gt;</c>.</param>
/// <param name="Id">Its id.</param>
internal sealed record SpecialToken(string Text, int Id);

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

    internal const string ConfigFile = "tokenizer_config.json", TemplateFile = "chat_template.jinja";

    private const string SpecialTokensFile = "special_tokens_map.json";

    // Its finalizer frees the native tokenizer, so that this class need not be disposable.
    private readonly Tokenizer native;
    private readonly TokenizerFile file;
    private readonly int modelVocabulary;
    private readonly Lazy<int[]> opening;
    private readonly WordCache? words;

    /// <exception cref="InvalidDataException">The folder has no tokenizer, or a damaged one.</exception>
    internal PretrainedTokenizer(string folder, SettingsFile model, int modelVocabulary)
        : this(TokenizerFile.Read(folder), SettingsFile.Read(Path.Combine(folder, ConfigFile)), model, modelVocabulary, folder)
    {
    }

    /// <summary>Takes the parsed files. Without a folder, there are no further special tokens and no chat template.</summary>
    internal PretrainedTokenizer(SettingsFile content, SettingsFile config, SettingsFile model, int modelVocabulary, string? folder = null)
    {
        Difference = TokenizerClass.Apply(content, config, model);
        (file, native) = TokenizerFile.Load(content);
        if (WordCache.Suits(content)) words = new(file, text => file.Encode(native, text, addSpecialTokens: false));
        (this.modelVocabulary, opening) = (modelVocabulary, new(FindOpening));
        SettingsFile special = folder is null ? config : SettingsFile.Read(Path.Combine(folder, SpecialTokensFile));
        (BosToken, EosToken, PadToken) = (Find("bos_token"), Find("eos_token"), Find("pad_token"));
        if (folder is null) return;
        ChatTemplate = ReadTemplate(Path.Combine(folder, TemplateFile)) ?? NamedTemplate(config, "default");
        ToolTemplate = config["chat_template"] is JsonArray && !File.Exists(Path.Combine(folder, TemplateFile))
            ? NamedTemplate(config, "tool_use")
            : ReadTemplate(Path.Combine(folder, "additional_chat_templates", "tool_use.jinja"));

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
    internal SpecialToken? BosToken { get; }

    /// <summary>The end-of-sequence token; null if the model has none.</summary>
    internal SpecialToken? EosToken { get; }

    /// <summary>The padding token; null if the model has none.</summary>
    internal SpecialToken? PadToken { get; }

    /// <summary>The Jinja source of the default chat template; null if the model has none.</summary>
    public string? ChatTemplate { get; }

    /// <summary>The template for conversations with tools, if the model has a separate one.</summary>
    internal string? ToolTemplate { get; }

    /// <summary>Says why transformers may give other token ids; null if it gives the same.</summary>
    internal string? Difference { get; }

    internal SpecialToken? UnknownToken => file.Unknown is { } id ? new(TextOf(id), id) : null;

    /// <summary>The texts of the tokens that are never split.</summary>
    internal IReadOnlyList<string> AddedTexts => [.. file.Added.Select(static token => token.Text)];

    /// <summary>Those of them that decoding leaves out.</summary>
    internal IReadOnlyList<string> SpecialTexts => [.. file.Added.Where(static token => token.IsSpecial).Select(static one => one.Text)];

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
        int[] tokens = words is null || addSpecialTokens ? file.Encode(native, text, addSpecialTokens) : words.Encode(text);
        int beyond = tokens.AsSpan().IndexOfAnyExceptInRange(0, modelVocabulary - 1);
        return beyond < 0 ? tokens : throw new InvalidDataException(
            $"{file.Path} encodes '{file.TextOf(tokens[beyond])}' as token {tokens[beyond]}, but the model's vocab_size is "
            + $"{modelVocabulary}: the tokenizer belongs to another model");
    }

    /// <summary>Encodes the start of a text: with the tokens that belong before it unless it has them, and with none after it.</summary>
    internal int[] EncodePrompt(string text)
    {
        int[] tokens = [.. Encode(text, addSpecialTokens: false)];
        return tokens.AsSpan().StartsWith(opening.Value) ? tokens : [.. opening.Value, .. tokens];
    }

    internal string TextOf(int id) => file.TextOf(id) ?? $"<{id}>";

    /// <summary>Reads a template's file; null if it does not exist.</summary>
    internal static string? ReadTemplate(string path) => File.Exists(path) ? BoundedFile.ReadText(path).ReplaceLineEndings("\n") : null;

    /// <summary>Decodes the whole text, because decoding the new tokens alone would drop their leading space.</summary>
    internal override string Continuation(List<int> tokens, int promptLength)
    {
        string whole = Decode(tokens, skipSpecialTokens: true), prompt = Decode(tokens[..promptLength], skipSpecialTokens: true);
        return whole.StartsWith(prompt, StringComparison.Ordinal)
            ? whole[prompt.Length..]
            : Decode(tokens[promptLength..], skipSpecialTokens: true);
    }

    internal override int CountBytes(int token)
    {
        // A part of a character is either SentencePiece's <0xE3>, or has one letter for each of its bytes.
        string spelling = TextOf(token);
        bool isPartial = Decode([token], skipSpecialTokens: true).Contains('\uFFFD') && !spelling.Contains('\uFFFD');
        if (isPartial) return spelling is ['<', '0', 'x', _, _, '>'] ? 1 : spelling.Length;
        return System.Text.Encoding.UTF8.GetByteCount(Continuation([token, token], promptLength: 1));
    }

    private protected override string Join(IReadOnlyList<int> tokens) => Decode(tokens, skipSpecialTokens: false);

    private string Decode(IEnumerable<int> tokens, bool skipSpecialTokens) =>
        file.Call(() => native.Decode(tokens.Select(static id => (uint)id), skipSpecialTokens));

    private int[] FindOpening()
    {
        int[] inner = file.Encode(native, "a", addSpecialTokens: false), whole = [.. Encode("a")];
        return inner.Length == 0 ? whole : whole[..Math.Max(0, whole.AsSpan().IndexOf(inner))];
    }

    private static string? NamedTemplate(SettingsFile config, string name) => config["chat_template"] is JsonArray named
        ? named.OfType<JsonObject>().FirstOrDefault(entry => entry["name"]?.ToString() == name)?["template"]?.ToString()
        : config.Text("chat_template");
}
