using System.Buffers.Binary;
using System.Buffers.Text;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Inputs;
using Tokenizers.HuggingFace.Tokenizer;

namespace Skein.Workloads.Pretrained;

/// <summary>
/// Loads a <c>tokenizer.json</c> of at most 256 MiB into the native library, and keeps its vocabulary. The library aborts the process on
/// some malformed files instead of returning an error, so those cases are refused here first.
/// </summary>
internal sealed class TokenizerFile
{
    public const string Name = "tokenizer.json";

    public const int SizeLimit = 256 << 20;

    private readonly Dictionary<string, int> ids = [];
    private readonly Lazy<Dictionary<int, string>> texts;

    private TokenizerFile(string path) => (Path, texts) =
        (path, new(() => ids.DistinctBy(static entry => entry.Value).ToDictionary(static entry => entry.Value, static entry => entry.Key)));

    /// <summary>The file that the tokenizer came from.</summary>
    public string Path { get; }

    /// <summary>The largest token id plus 1.</summary>
    public int Vocabulary { get; private set; }

    /// <summary>The tokens that are never split, each with whether it is special.</summary>
    public List<(string Text, bool IsSpecial)> Added { get; } = [];

    /// <summary>The id for characters outside the vocabulary; null if there is none.</summary>
    public int? Unknown { get; private set; }

    /// <exception cref="InvalidDataException">The tokenizer is damaged.</exception>
    public static (TokenizerFile File, Tokenizer Native) Load(SettingsFile content)
    {
        var file = new TokenizerFile(content.Path);
        file.Check(content);
        return (file, TokenizerJson.Load(content.Fields, path => file.Call(() => Tokenizer.FromFile(path))));
    }

    public int[] Encode(Tokenizer native, string text, bool addSpecialTokens) =>
        Call(() => native.Encode(text, addSpecialTokens).First().Ids.Select(static id => (int)id).ToArray());

    public int? IdOf(string token) => ids.TryGetValue(token, out int id) ? id : null;

    public string? TextOf(int id) => texts.Value.GetValueOrDefault(id);

    /// <summary>Calls the library, and names the file in its errors.</summary>
    public T Call<T>(Func<T> call)
    {
        try
        {
            return call();
        }
        catch (Exception error) when (error.GetType().Assembly == typeof(Tokenizer).Assembly)
        {
            throw new InvalidDataException($"{Path} is not a valid tokenizer: {error.Message}", error);
        }
    }

    /// <exception cref="InvalidDataException">The folder has no tokenizer, or a damaged one.</exception>
    public static SettingsFile Read(string folder)
    {
        string path = System.IO.Path.Combine(folder, Name), other = System.IO.Path.Combine(folder, Llama2cTokenizer.Name);
        if (File.Exists(path)) return SettingsFile.Read(path, SizeLimit);
        if (File.Exists(other)) return new(other, JsonNode.Parse(Llama2cTokenizer.Convert(other))!.AsObject());
        throw new InvalidDataException(
            $"{folder} has no {Name}: download it, or create it with AutoTokenizer.from_pretrained(folder).save_pretrained(folder)");
    }

    private void Check(SettingsFile content)
    {
        SettingsFile model = content.Section("model") ?? throw content.Invalid("model", "a tokenizer needs one");
        ReadVocabulary(content, model);
        if (model.Text("continuing_subword_prefix") is [_, ..] prefix && model["merges"] is JsonArray merges
            && !merges.All(merge => SecondOf(merge)?.StartsWith(prefix, StringComparison.Ordinal) == true))
        {
            throw model.Invalid("continuing_subword_prefix", "the second token of some merges does not start with it");
        }

        foreach (string stage in (string[])["normalizer", "pre_tokenizer", "post_processor", "decoder"])
        {
            if (content.Section(stage) is { } step) CheckStep(step);
        }

        static string? SecondOf(JsonNode? merge) =>
            merge is JsonArray and [_, var second] ? second?.ToString() : merge?.ToString().Split(' ')[^1];
    }

    private void ReadVocabulary(SettingsFile content, SettingsFile model)
    {
        // Unigram lists [token, score] pairs; the other models map tokens to ids.
        if (model["vocab"] is JsonArray pairs)
        {
            foreach ((int id, JsonNode? pair) in pairs.Index()) ids[(pair as JsonArray)?.FirstOrDefault()?.ToString() ?? ""] = id;
        }
        else if (model.Section("vocab") is { } vocabulary)
        {
            foreach ((string token, _) in vocabulary.Fields)
            {
                ids[token] = vocabulary.Count(token, 0) ?? throw vocabulary.Invalid(token, "it needs an id");
            }
        }

        if (ids.Count == 0) throw model.Invalid("vocab", "a tokenizer needs a vocabulary");
        foreach (JsonObject fields in (content["added_tokens"] as JsonArray ?? []).OfType<JsonObject>())
        {
            var token = new SettingsFile(Path, fields, "added_tokens.");
            if ((token.Text("content"), token.Count("id", 0)) is not ({ } text, { } id)) continue;
            ids[text] = id;
            if (!string.IsNullOrWhiteSpace(text)) Added.Add((text, token.Flag("special") == true));
        }

        Unknown = model.Text("unk_token") is { } unknown ? IdOf(unknown) : model.Count("unk_id", 0);
        Vocabulary = ids.Values.Max() + 1;
    }

    private static void CheckStep(SettingsFile step)
    {
        foreach (string list in (string[])["normalizers", "pretokenizers", "processors", "decoders"])
        {
            foreach (JsonNode? inner in step[list] as JsonArray ?? [])
            {
                CheckStep(inner is JsonObject fields
                    ? new(step.Path, fields, $"{step.Prefix}{list}.")
                    : throw step.Invalid(list, "it must be a list of objects"));
            }
        }

        string? type = step.Text("type");
        if (type == "Precompiled" && !IsCharacterMap(step.Text("precompiled_charsmap")))
        {
            throw step.Invalid("precompiled_charsmap", "it must be a SentencePiece character map");
        }

        if (type == "FixedLength") step.Count("length");
        // A Strip decoder underflows on a token that consists of the stripped character only.
        if (step["start"] is not null) step.Require("stop", "0");
        if (step["single"] is not JsonArray template) return;
        foreach (JsonObject piece in template.OfType<JsonObject>())
        {
            if (piece["SpecialToken"] is JsonObject token && step.Section("special_tokens")?[token["id"]?.ToString() ?? ""] is null)
            {
                throw step.Invalid("single", $"'special_tokens' lacks its token {token["id"]}");
            }

            if (piece["Sequence"] is JsonObject text && text["id"]?.ToString() != "A") throw step.Invalid("single", "its text must be A");
        }
    }

    // The byte length of a trie of at least 256 nodes, the trie, and UTF-8 text.
    private static bool IsCharacterMap(string? encoded)
    {
        if (encoded is null || !Base64.IsValid(encoded)) return false;
        ReadOnlySpan<byte> map = Convert.FromBase64String(encoded);
        return BinaryPrimitives.TryReadInt32LittleEndian(map, out int trie) && trie >= 1024 && trie % 4 == 0 && trie <= map.Length - 4
            && System.Text.Unicode.Utf8.IsValid(map[(4 + trie)..]);
    }
}
