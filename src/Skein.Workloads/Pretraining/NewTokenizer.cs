using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Pretraining;

/// <summary>The tokenizer of a new model, whether trained on the corpus or given by the user.</summary>
/// <param name="Json">The content of <c>tokenizer.json</c>.</param>
/// <param name="Vocabulary">The largest token id plus 1.</param>
/// <param name="Start">The token that it puts before a text, or null.</param>
/// <param name="End">The token that ends a document.</param>
internal sealed record NewTokenizer(byte[] Json, int Vocabulary, SpecialToken? Start, SpecialToken End)
{
    /// <summary>The value of <c>--tokenizer</c> for a tokenizer without merges.</summary>
    public const string Bytes = "bytes";

    private static readonly string[] UsualEnds =
        [TokenizerTraining.EndOfText, "<|end_of_text|>", "</s>", "<eos>", "<|eos|>", "[EOS]", "<EOS>", "[SEP]"];

    /// <exception cref="ArgumentException">The value of <c>--tokenizer</c> names no tokenizer that a new model can have.</exception>
    public static void Check(string name)
    {
        if (name == Bytes || File.Exists(FindFile(name))) return;
        throw new ArgumentException(name == "gpt2"
            ? "--tokenizer gpt2 belongs to the built-in models, which have fixed sizes and no --tokens: pass GPT-2's tokenizer.json"
            : $"unknown tokenizer '{name}'; choose one of: bytes, gpt2, or an existing {TokenizerFile.Name}");
    }

    /// <summary>Trains a tokenizer on a sample of the corpus. Collective.</summary>
    public static NewTokenizer Train(TokenizerTraining corpus, int vocabulary)
    {
        byte[] json = corpus.Train(vocabulary);
        return Open(TokenizerFile.Name, json, namedEnd: null, notices: []);
    }

    /// <summary>Reads the user's file. A <c>tokenizer_config.json</c> beside it may name the end token.</summary>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public static NewTokenizer Read(string path, List<Notice> notices)
    {
        path = Path.GetFullPath(FindFile(path));
        SettingsFile config = SettingsFile.Read(Path.Combine(Path.GetDirectoryName(path)!, PretrainedTokenizer.ConfigFile));
        JsonNode? end = config["eos_token"] is JsonObject fields ? fields["content"] : config["eos_token"];
        // transformers cannot read a byte order mark.
        byte[] json = EncodedText.ReadAllAsUtf8(BoundedFile.ReadAllBytes(path, TokenizerFile.SizeLimit), path);
        if (SettingsFile.Parse(path, json)["decoder"] is null)
        {
            notices.Add(NoticeCode.ScoreCaveat,
                $"{path} has no 'decoder', so its tokens are joined with spaces. Unless they are whole words, that breaks generated text "
                + "and makes the bits per byte too low: add a decoder, or omit --tokenizer");
        }

        return Open(path, json, end?.ToString(), notices);
    }

    /// <summary>Returns the files of a model folder that follow from the tokenizer, by name.</summary>
    public Dictionary<string, byte[]> ListFiles()
    {
        var config = new JsonObject
        {
            ["tokenizer_class"] = "PreTrainedTokenizerFast",
            ["bos_token"] = Start?.Text,
            ["eos_token"] = End.Text,
            ["pad_token"] = End.Text,
            ["clean_up_tokenization_spaces"] = false,
            ["model_input_names"] = new JsonArray("input_ids", "attention_mask"),
        };
        var generation = new JsonObject { ["eos_token_id"] = End.Id, ["pad_token_id"] = End.Id };
        return new()
        {
            [TokenizerFile.Name] = Json,
            [PretrainedTokenizer.ConfigFile] = JsonSerializer.SerializeToUtf8Bytes(config),
            [GenerationConfig.Name] = JsonSerializer.SerializeToUtf8Bytes(generation),
        };
    }

    private static string FindFile(string path) => Directory.Exists(path) ? Path.Combine(path, TokenizerFile.Name) : path;

    private static NewTokenizer Open(string path, byte[] json, string? namedEnd, List<Notice> notices)
    {
        var tokenizer = new PretrainedTokenizer(SettingsFile.Parse(path, json), new(path, []), new(path, []), int.MaxValue);
        SpecialToken? start = tokenizer.EncodePrompt("") is [var first] ? new(tokenizer.TextOf(first), first) : null;
        foreach (string text in UsualEnds.Prepend(namedEnd).OfType<string>())
        {
            if (tokenizer.IdOf(text) is { } id) return new(json, tokenizer.Vocabulary, start, new(text, id));
        }

        var end = new SpecialToken(TokenizerTraining.EndOfText, tokenizer.Vocabulary);
        notices.Add(NoticeCode.ChangedVocabulary,
            $"{path} has no known token to end a document, so {end.Text} is added; to use another, name it as 'eos_token' in a "
            + $"{PretrainedTokenizer.ConfigFile} beside it");
        return new(AddToken(SettingsFile.Parse(path, json).Fields, end), end.Id + 1, start, end);
    }

    private static byte[] AddToken(JsonObject tokenizer, SpecialToken token)
    {
        tokenizer["added_tokens"] ??= new JsonArray();
        tokenizer["added_tokens"]!.AsArray().Add(TokenizerClass.DescribeSpecialToken(token.Text, token.Id));
        return JsonSerializer.SerializeToUtf8Bytes(tokenizer);
    }
}
