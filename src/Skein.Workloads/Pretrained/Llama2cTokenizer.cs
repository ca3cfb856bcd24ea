using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;

namespace Skein.Workloads.Pretrained;

/// <summary>
/// Converts the tokenizer of llama2.c's smallest model to <c>tokenizer.json</c>. The file has the length of the longest token, and then
/// each token's score, length and UTF-8 text: unknown, BOS and EOS, the 256 bytes, and the pieces, which merge in order of score.
/// </summary>
internal static class Llama2cTokenizer
{
    public const string Name = "tok512.bin";

    private const int LongestToken = 256, FirstPiece = 3 + 256;

    private static readonly string[] Special = ["<unk>", "<s>", "</s>"];

    /// <summary>Returns the equivalent <c>tokenizer.json</c> in UTF-8.</summary>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public static byte[] Convert(string path)
    {
        List<(string Text, float Score)> tokens = Read(path);
        var vocabulary = new Dictionary<string, int>();
        foreach ((int id, (string text, _)) in tokens.Index()) vocabulary.TryAdd(text, id);
        IEnumerable<string[]> merges =
            from token in tokens.Skip(FirstPiece).OrderByDescending(static token => token.Score)
            from cut in Enumerable.Range(1, token.Text.Length - 1)
            where vocabulary.ContainsKey(token.Text[..cut]) && vocabulary.ContainsKey(token.Text[cut..])
            select (string[])[token.Text[..cut], token.Text[cut..]];
        object[] template = [new { SpecialToken = new { id = "<s>", type_id = 0 } }, new { Sequence = new { id = "A", type_id = 0 } }];
        object space = new { String = " " }, mark = new { String = "▁" };
        return JsonSerializer.SerializeToUtf8Bytes(new
        {
            version = "1.0",
            added_tokens = Special.Select(static (content, id) =>
                new { id, content, single_word = false, lstrip = false, rstrip = false, normalized = false, special = true }),
            normalizer = new
            {
                type = "Sequence",
                normalizers = (object[])[new { type = "Prepend", prepend = "▁" }, new { type = "Replace", pattern = space, content = "▁" }],
            },
            post_processor = new
            {
                type = "TemplateProcessing",
                single = template,
                pair = template.Append(new { Sequence = new { id = "B", type_id = 0 } }),
                special_tokens = new Dictionary<string, object> { ["<s>"] = new { id = "<s>", ids = (int[])[1], tokens = Special[1..2] } },
            },
            decoder = new
            {
                type = "Sequence",
                decoders = (object[])
                [
                    new { type = "Replace", pattern = mark, content = " " }, new { type = "ByteFallback" }, new { type = "Fuse" },
                    new { type = "Strip", content = " ", start = 1, stop = 0 },
                ],
            },
            model = new { type = "BPE", unk_token = Special[0], byte_fallback = true, vocab = vocabulary, merges },
        });
    }

    /// <summary>Returns the <c>tokenizer_config.json</c> that makes transformers use the converted file as it is.</summary>
    public static JsonObject Config() => new()
    {
        ["tokenizer_class"] = "PreTrainedTokenizerFast",
        ["unk_token"] = Special[0],
        ["bos_token"] = Special[1],
        ["eos_token"] = Special[2],
    };

    private static List<(string Text, float Score)> Read(string path)
    {
        using var reader = new BinaryReader(new MemoryStream(BoundedFile.ReadAllBytes(path)));
        var tokens = new List<(string Text, float Score)>();
        try
        {
            reader.ReadInt32();
            while (reader.BaseStream.Position < reader.BaseStream.Length || tokens.Count <= FirstPiece)
            {
                (float score, int length) = (reader.ReadSingle(), reader.ReadInt32());
                if (length is < 1 or > LongestToken) throw new EndOfStreamException();
                var text = new byte[length];
                reader.BaseStream.ReadExactly(text);
                tokens.Add((Special.ElementAtOrDefault(tokens.Count) ?? Encoding.UTF8.GetString(text).Replace(' ', '▁'), score));
            }
        }
        catch (EndOfStreamException error)
        {
            throw new InvalidDataException($"{path} is not a llama2.c tokenizer, or is damaged at token {tokens.Count}", error);
        }

        return tokens;
    }
}
