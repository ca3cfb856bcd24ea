using System.Text.Json.Nodes;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>The tokens and merges of a BPE <c>tokenizer.json</c>. As llama.cpp requires, every embedding has exactly one token.</summary>
internal sealed class GgufVocabulary
{
    private readonly Dictionary<string, int> ids = [];
    private readonly List<string> omitted = [];
    private readonly string[] texts;
    private readonly TokenType[] types;
    private readonly string path;

    /// <param name="content">The tokenizer, which the native library has accepted.</param>
    /// <param name="embeddings">The model's <c>vocab_size</c>.</param>
    /// <exception cref="InvalidDataException">llama.cpp cannot hold a token.</exception>
    public GgufVocabulary(SettingsFile content, int embeddings)
    {
        path = content.Path;
        texts = [.. Enumerable.Range(0, embeddings).Select(static id => $"<|no token {id}|>")];
        types = [.. Enumerable.Repeat(TokenType.Unused, embeddings)];
        SettingsFile bpe = content.Section("model")!;
        Merges = [.. bpe["merges"]!.AsArray().Select(ParseMerge)];
        Added = [.. content["added_tokens"]!.AsArray().Select(token => new SettingsFile(path, token!.AsObject(), "added_tokens."))];
        JsonObject pieces = bpe.Section("vocab")!.Fields;
        foreach ((string text, JsonNode? id) in pieces) Put(text, (int)id!, TokenType.Normal);

        // The tokenizers library numbers new tokens consecutively, whatever ids the file declares.
        int next = pieces.Count;
        foreach (SettingsFile token in Added)
        {
            if (token.Text("content") is not [_, ..] text) continue;
            if (!ids.TryGetValue(text, out int id)) id = next++;
            Put(text, id, token.Flag("special") == true ? TokenType.Control : TokenType.UserDefined);
        }
    }

    private enum TokenType
    {
        Normal = 1,
        Control = 3,
        UserDefined = 4,
        Unused = 5,
        Byte = 6,
    }

    /// <summary>The merges, in the order in which they apply.</summary>
    public (string Left, string Right)[] Merges { get; }

    /// <summary>The settings of the tokens that are never split.</summary>
    public SettingsFile[] Added { get; }

    /// <summary>The tokens by id.</summary>
    public IReadOnlyList<string> Texts => texts;

    /// <summary>The tokens that stand for their own text, without the added ones.</summary>
    public IEnumerable<string> Pieces => texts.Where((_, id) => types[id] == TokenType.Normal);

    public bool Contains(string text) => ids.ContainsKey(text);

    /// <summary>Declares that a token such as <c>&lt;0x0A&gt;</c> stands for a byte.</summary>
    public void MarkByte(string text) => types[ids[text]] = TokenType.Byte;

    public void Describe(GgufHeader header, List<Notice> notices)
    {
        header.Add("tokenizer.ggml.tokens", texts);
        header.Add("tokenizer.ggml.token_type", Array.ConvertAll(types, static type => (int)type));
        if (omitted.Count == 0) return;
        notices.Add(NoticeCode.Tokenization, $"the model has no embedding for {NameLookup.List(omitted)}, which llama.cpp reads as text");
    }

    private static (string Left, string Right) ParseMerge(JsonNode? merge)
    {
        if (merge is JsonArray pair) return ((string)pair[0]!, (string)pair[1]!);
        string[] parts = ((string)merge!).Split(' ');
        return (parts[0], parts[^1]);
    }

    private void Put(string text, int id, TokenType type)
    {
        if (id >= texts.Length)
        {
            if (type == TokenType.Normal) throw Refuse($"is beyond the model's vocab_size of {texts.Length}");
            omitted.Add(text);
            return;
        }

        if (text.Contains('\0')) throw Refuse("contains a NUL character");
        if (types[id] != TokenType.Unused && texts[id] != text) throw Refuse($"is both '{texts[id]}' and '{text}'");
        ids[text] = id;
        texts[id] = text;
        types[id] = type;

        InvalidDataException Refuse(string problem) =>
            new($"{path}: token {id} {problem}, which llama.cpp does not allow: {GgufArchitecture.Remedy}");
    }
}
