using System.Text.Json.Nodes;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>Compares remembered words with the library's ids for the whole text.</summary>
public sealed class WordCacheTests
{
    private static readonly string[] Fragments =
    [
        " ", " ", " ", " ", "  ", "\n", "\r\n", "\t", "\u00A0", "\u0085", "\u2000", "\u3000", "\u180E", "\u200B", "\u001C", "\0", "the",
        "a", "'s", "'", ".", "?!", "1", "2024", "e\u0301", "\u0301", "हिन्दी", "語", "😀", "\u0120", "<|endoftext|>", "<|im_end|>",
    ];

    private static readonly string[] Texts = CreateTexts();

    [Theory]
    [InlineData("gpt2")]
    [InlineData("llama3")]
    [InlineData("qwen3")]
    public void A_published_pipeline_keeps_its_ids(string name) => AssertSameIds(TokenizerFile.Read(Fixtures.PathOf(name)));

    // Training on the awkward texts gives tokens that would span any wrong cut.
    [Theory]
    [InlineData(BytePairTrainer.WordPattern)]
    [InlineData(TokenizerClass.QwenWords)]
    [InlineData(TokenizerClass.Llama3Words)]
    [Trait("Tier", "Full")]
    public void A_trained_tokenizer_keeps_its_ids(string pattern)
    {
        var content = SettingsFile.Parse("trained", BytePairTrainer.Train(Texts, vocabulary: 1000, ["<|endoftext|>"]));
        content["pre_tokenizer"]!["pretokenizers"]![0]!["pattern"]!["Regex"] = pattern;
        AssertSameIds(content);
    }

    [Theory]
    [InlineData("added_tokens", """[{"content": "two words"}]""")]
    [InlineData("added_tokens", """[{"content": "<end>", "rstrip": true}]""")]
    [InlineData("normalizer", """{"type": "Strip"}""")]
    [InlineData("pre_tokenizer", """{"type": "ByteLevel", "use_regex": false}""")]
    [InlineData("pre_tokenizer", """{"type": "ByteLevel", "use_regex": true, "add_prefix_space": true}""")]
    [InlineData("pre_tokenizer", """{"type": "Metaspace"}""")]
    [InlineData("model", """{"type": "BPE", "dropout": 0.1}""")]
    public void A_tokenizer_that_looks_beyond_a_word_is_left_to_the_library(string field, string value)
    {
        SettingsFile content = TokenizerFile.Read(Fixtures.PathOf("qwen3"));
        content.Fields[field] = JsonNode.Parse(value);
        Assert.False(WordCache.Suits(content));
    }

    private static string[] CreateTexts()
    {
        var random = new Random(1);
        return [.. Enumerable.Range(0, 500).Select(index => string.Concat(random.GetItems(Fragments, index % 30)))];
    }

    private static void AssertSameIds(SettingsFile content)
    {
        Assert.True(WordCache.Suits(content));
        (TokenizerFile file, var library) = TokenizerFile.Load(content);
        string passed = "";
        var words = new WordCache(file, text => file.Encode(library, passed = text, addSpecialTokens: false));

        foreach (string text in Texts.Concat(Texts)) Assert.Equal(file.Encode(library, text, addSpecialTokens: false), words.Encode(text));

        words.Encode("one two three");
        words.Encode("one four two five three");
        Assert.Equal(" four five", passed);
    }
}
