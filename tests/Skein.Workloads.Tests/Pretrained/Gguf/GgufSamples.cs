using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>Gives copies of the fixtures other shapes, and tokenizers that cover every byte.</summary>
internal static class GgufSamples
{
    public static readonly string[] Texts =
    [
        "She'S paid $1234567.89  for\tthe naïve café's tea!\r\n\n  Then (more) ",
        "Привет, как дела? Καλημέρα κόσμε",
        "東京は晴れです。 안녕하세요",
        "مرحبا بالعالم ١٢٣٤",
        "नमस्ते दुनिया สวัสดีครับ",
    ];

    private static readonly string[] Special = ["<unk>", "<s>", "</s>"];

    /// <summary>Changes <c>config.json</c>, and writes random weights that fit it.</summary>
    public static void Reshape(string folder, string fields)
    {
        using var scope = NewDisposeScope();
        using var random = new Generator(seed: 1);
        Fixtures.Edit(folder, "config.json", fields);
        var config = ModelConfig.Of(SettingsFile.Read(Path.Combine(folder, "config.json")));
        IEnumerable<(string, Tensor)> weights =
            from module in config.Family.MapModules(config.Shape)
            where module.Stored != MappedModule.LanguageHead || !config.Shape.TiesEmbeddings
            from parameter in module.Parameters
            let mean = module.Shape.Length == 1 ? 1 : 0
            select ($"{module.Stored}.{parameter}", (randn(module.OwnShape(parameter), generator: random) * 0.1) + mean);
        SafeTensors.Write(Path.Combine(folder, "model.safetensors"), weights);
    }

    /// <summary>
    /// Writes a tokenizer that merges any two neighbors of the <see cref="Texts"/>, so that a word boundary in another place changes the
    /// ids. The model gets more embeddings than there are tokens.
    /// </summary>
    public static void WriteTokenizer(string folder, string kind)
    {
        bool isByteLevel = kind is not ("prepend" or "first");
        char[] letters = ListByteLetters();
        string[] spelled = [.. Texts.Select(Spell)];
        // A pair that starts at a word boundary must sometimes win, so the order is not that of the text.
        string[] pairs = [.. spelled.SelectMany(static text => text.Zip(text[1..], static (left, right) => $"{left}{right}")).Distinct()];
        new Random(1).Shuffle(pairs);
        IEnumerable<string> bytes = letters.Select((letter, value) => isByteLevel ? $"{letter}" : $"<0x{value:X2}>");
        IEnumerable<string> singles = string.Concat(spelled).Select(static letter => $"{letter}");
        // Only ignore_merges reaches this word.
        string[] tokens = [.. Special.Union(bytes).Union(singles).Union(pairs), Spell(" paid")];
        object[] replacing =
            [new { type = "Prepend", prepend = "▁" }, new { type = "Replace", pattern = new { String = " " }, content = "▁" }];
        var tokenizer = new
        {
            added_tokens = Special.Select(Added).Append(Added("<think é>", tokens.Length)),
            normalizer = kind == "prepend" ? new { type = "Sequence", normalizers = replacing } : null,
            pre_tokenizer = new { type = "Sequence", pretokenizers = ListSplitting(kind) },
            model = new
            {
                type = "BPE",
                byte_fallback = !isByteLevel,
                ignore_merges = kind == "llama3",
                vocab = tokens.Index().ToDictionary(static token => token.Item, static token => token.Index),
                merges = pairs.Select(static pair => pair.ToCharArray()),
            },
        };
        Fixtures.Edit(folder, "tokenizer.json", JsonSerializer.Serialize(tokenizer));
        Reshape(folder, new JsonObject { ["vocab_size"] = tokens.Length + 9 }.ToJsonString());

        string Spell(string text) =>
            isByteLevel ? string.Concat(Encoding.UTF8.GetBytes(text).Select(value => letters[value])) : text.Replace(' ', '▁');
    }

    private static object Added(string content, int id) =>
        new { id, content, single_word = false, lstrip = false, rstrip = false, normalized = false, special = id < Special.Length };

    private static char[] ListByteLetters()
    {
        char next = '\u0100';
        return [.. Enumerable.Range(0, 256).Select(value => value is (> 32 and < 127) or (> 160 and not 173) ? (char)value : next++)];
    }

    private static object[] ListSplitting(string kind) => kind switch
    {
        "gpt2" => [ByteLevel(splits: true)],
        "smollm" => [new { type = "Digits", individual_digits = true }, ByteLevel(splits: true)],
        "qwen2" => SplitWords(@"\p{L}+|\p{N}| ?[^\s\p{L}\p{N}]+"),
        "qwen3.5" => SplitWords(@"[\p{L}\p{M}]+|\p{N}| ?[^\s\p{L}\p{M}\p{N}]+"),
        "llama3" or "llama3 with merges" => SplitWords(@"\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+"),
        "first" => [new { type = "Metaspace", replacement = "▁", prepend_scheme = kind, split = false }],
        _ => [],
    };

    private static object[] SplitWords(string words)
    {
        var pattern = new { Regex = $@"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{{L}}\p{{N}}]?{words}[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+" };
        return [new { type = "Split", pattern, behavior = "Isolated", invert = false }, ByteLevel(splits: false)];
    }

    private static object ByteLevel(bool splits) =>
        new { type = "ByteLevel", add_prefix_space = false, trim_offsets = false, use_regex = splits };
}
