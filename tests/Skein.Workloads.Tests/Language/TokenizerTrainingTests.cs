using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Tests.Language;

/// <summary>The tokenizer that is trained on a corpus, and the sample that it learns from.</summary>
public sealed class TokenizerTrainingTests : IDisposable
{
    private static readonly string[] Words = [" river", " हिन्दी", " ที่นี่", " город", " 城市"];

    private readonly CorpusFolder folder = new();

    public void Dispose() => folder.Dispose();

    [Fact]
    public void Each_script_gets_whole_words_and_the_test_files_none()
    {
        foreach ((int at, string word) in Words.Index()) folder.Write($"wiki/{at}/part.txt", $"{word}.\n\n{word}.\n\n");
        string test = folder.Write("wiki/other.txt", " zzz zzz zzz");

        PretrainedTokenizer tokenizer = Load(Train(new(folder.PathOf("wiki")) { TestData = test }, ranks: 1));

        Assert.All(Words.Append(".\n\n"), word => Assert.Single(tokenizer.Encode(word)));
        Assert.Equal(4, tokenizer.Encode(" zzz").Count);
        string unseen = "e\u0301 é 😀\r\n\t\u0001 ١٢٣\u00AD";
        Assert.Equal(unseen, tokenizer.Decode(tokenizer.Encode(unseen)));
        Assert.Equal(Encoding.UTF8.GetByteCount(unseen), tokenizer.Encode(unseen).Sum(tokenizer.CountBytes));
    }

    [Fact]
    public void A_corpus_with_hardly_any_combining_marks_gets_the_pattern_that_Ollama_knows()
    {
        byte[] json = Train(new(folder.Write("bible.txt", Bible.Text[..5_000] + " cafe\u0301")), ranks: 1);

        JsonNode split = JsonNode.Parse(json)!["pre_tokenizer"]!["pretokenizers"]![0]!;
        Assert.Equal(TokenizerClass.QwenWords, (string?)split["pattern"]!["Regex"]);
    }

    // A run that resumes trains its tokenizer again, so other merges need a new data rule.
    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void The_merges_are_the_same_on_any_hosts_and_in_every_release(int ranks)
    {
        byte[] json = Train(new(folder.Write("bible.txt", Bible.Text[..60_000])), ranks);

        string merges = JsonNode.Parse(json)!["model"]!["merges"]!.ToJsonString();
        Assert.Equal(600, Load(json).Vocabulary);
        Assert.Equal("B37C1E1940FF8487", Convert.ToHexString(SHA256.HashData(Encoding.UTF8.GetBytes(merges)))[..16]);
    }

    [Theory]
    [InlineData("")]
    [InlineData("a")]
    [InlineData("a<|endoftext|>b<|endoftext|><|im_start|><|im_start|>")]
    public void A_text_without_repeated_pairs_gives_the_bytes_and_the_special_tokens(string text)
    {
        PretrainedTokenizer tokenizer = Load(Train(new(folder.Write("tiny.txt", text)), ranks: 2));

        Assert.Equal(TokenizerTraining.SmallestVocabulary, tokenizer.Vocabulary);
        Assert.Equal([0, 1, 2], tokenizer.Encode("<|endoftext|><|im_start|><|im_end|>"));
    }

    [Fact]
    public void A_huge_line_without_spaces_gives_short_tokens_of_whole_characters()
    {
        string line = "!" + string.Concat(Enumerable.Repeat("😀", 200_000));

        PretrainedTokenizer tokenizer = Load(Train(new(folder.Write("line.txt", line)), ranks: 1));

        Assert.Equal(64, Enumerable.Range(0, tokenizer.Vocabulary).Max(tokenizer.CountBytes));
        Assert.Equal(3, tokenizer.Encode("\uFFFD").Count);
    }

    [Fact]
    public void A_bounded_sample_covers_a_sorted_file_evenly_on_any_ranks()
    {
        string[] documents = [.. Enumerable.Range(0, 4000).Select(static at => $"{at:D4}".PadRight(100, '.'))];
        IEnumerable<string> rows = documents.Select(static text => JsonSerializer.Serialize(new { text }));
        string path = folder.Write("rows.jsonl", string.Join('\n', rows));

        string[] alone = Sample(ranks: 1);

        Assert.Equal(400, alone.Length);
        Assert.All(documents.Chunk(1000), part => Assert.InRange(part.Intersect(alone).Count(), 70, 130));
        Assert.Equal(alone, Sample(ranks: 3));

        string[] Sample(int ranks) => folder.Run(ranks, static _ => "cache", options =>
        {
            var sample = CorpusSample.Read(CorpusFiles.OfTable(path), new(), capacity: 40_000, options);
            Assert.Equal(400_000, sample.CountCorpusBytes());
            return sample.Gather(40_000);
        })[0];
    }

    [Fact]
    public void A_run_keeps_its_stored_tokenizer_on_other_ranks_but_not_for_another_text()
    {
        string text = string.Concat(Enumerable.Range(0, 4000).Select(static at => $"river {at}\n"));
        var data = new LanguageData(folder.Write("text.txt", text));
        var decisions = new RunDecisions();
        byte[] learned = Train(data, ranks: 1, decisions);
        JsonNode file = JsonNode.Parse(decisions.ToBytes())!;
        Assert.Equal(learned, Convert.FromBase64String((string)file["entries"]!["tokenizer"]!["file"]!));
        byte[] other = Train(new(folder.Write("other.txt", " zzz zzz zzz")), ranks: 1);
        file["entries"]!["tokenizer"]!["file"] = Convert.ToBase64String(other);
        decisions.Load(Encoding.UTF8.GetBytes(file.ToJsonString()), RunDecisions.FileName);

        // A copy is not in the cache, so the ranks compute its digest together.
        Assert.Equal(other, Train(new(folder.Write("copy.txt", text)), ranks: 3, decisions));

        var changed = new LanguageData(folder.Write("changed.txt", text.Replace("river 3999", "rover 3999")));
        Assert.Equal(Train(changed, ranks: 1), Train(changed, ranks: 1, decisions));
    }

    private byte[] Train(LanguageData data, int ranks, RunDecisions? decisions = null)
    {
        var settings = new FineTuningOptions { Rules = DataRuleSet.Latest, Decisions = decisions };
        byte[][] all = folder.Run(ranks, static rank => $"host{rank}",
            options => TokenizerTraining.Open(data, settings with { Corpus = options }).Train(600));
        Assert.All(all, json => Assert.Equal(all[0], json));
        return all[0];
    }

    private PretrainedTokenizer Load(byte[] json)
    {
        folder.Write("model/tokenizer.json", Encoding.UTF8.GetString(json));
        return new(folder.PathOf("model"), new SettingsFile("config.json", []), modelVocabulary: 600);
    }
}
