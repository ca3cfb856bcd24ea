using System.Text.Json;
using Skein.Data.Migrations;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tests.Language;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>The training, validation and test splits of a fine-tune, and the format of its instructions.</summary>
public sealed class ExampleSplitTests : IDisposable
{
    private readonly CharacterModel folder = new();

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void Every_row_is_in_one_split_with_its_copies(int copies)
    {
        PreparedSequences data = Prepare(new(WriteRows("a.jsonl", Enumerable.Range(0, 200 * copies).Select(static row => row % 200))));

        string[][] splits = [List(data.Training), List(data.Validation!), List(data.Test)];
        Assert.Equal(200 * copies, splits.Sum(static split => split.Length));
        Assert.Equal(200, splits.Sum(static split => split.Distinct().Count()));
        Assert.All(splits[1..], split => Assert.InRange(split.Length, 15 * copies, 25 * copies));
        Assert.Equal(copies > 1 ? ["duplicates"] : [], data.Report.Notices.Select(static notice => notice.Code));
    }

    [Fact]
    public void Validation_takes_training_rows_and_leaves_the_test_rows_of_earlier_rules()
    {
        var rows = new LanguageData(WriteRows("a.jsonl", Enumerable.Range(0, 50)));
        PreparedSequences earlier = Prepare(rows, rules: 4);
        PreparedSequences latest = Prepare(rows);

        Assert.Null(earlier.Validation);
        Assert.Equal(List(earlier.Test), List(latest.Test));
        Assert.Equal(List(earlier.Training).Order(), List(latest.Training).Concat(List(latest.Validation!)).Order());
    }

    [Fact]
    public void A_stored_run_validates_a_text_on_the_part_before_its_test_split()
    {
        string text = string.Concat(Enumerable.Range(0, 333).Select(static number => $"{number:000}"));
        PreparedSequences data = Prepare(new(folder.Write("a.txt", text)), rules: 5);

        // With <s>, the text has 1,000 tokens.
        Assert.Equal([text[809..899]], List(data.Validation!));
        Assert.Equal([text[899..]], List(data.Test));
        Assert.EndsWith(text[800..809], List(data.Training)[^1]);
    }

    [Fact]
    public void Test_data_that_repeats_training_rows_gets_a_warning_and_a_split_without_them()
    {
        var rows = new LanguageData(WriteRows("a.jsonl", Enumerable.Range(0, 20))) { TestData = WriteRows("b.jsonl", [18, 19, 20]) };
        PreparedSequences data = Prepare(rows);

        MessageAssert.Names("2 of 3 held-out examples have a copy", Assert.Single(data.Report.Notices).Text);
        Assert.Equal([List(data.Test)[^1]], List(data.UnseenTest!));
    }

    [Fact]
    public void A_text_is_known_to_be_tested_on_itself_under_another_spelling_of_its_path()
    {
        var text = new LanguageData(folder.Write("a.txt", "the fox"));

        Assert.NotNull(Prepare(text with { TestData = folder.PathOf("./a.txt") }).Audit.Seen);
        Assert.Null(Prepare(text with { TestData = folder.Write("b.txt", "the dog") }).Audit.Seen);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Ranks_share_a_bounded_validation_split_of_a_large_corpus()
    {
        using var corpus = new CorpusFolder();
        PretrainedModel model = folder.Create();
        var rows = new LanguageData(WriteRows("a.jsonl", Enumerable.Range(1000, 3000)));

        CorpusSplit alone = Validate(ranks: 1)[0];
        CorpusSplit[] divided = Validate(ranks: 3);

        Assert.InRange(alone.Tokens, 200, 4000 / 8);
        Assert.All(divided, split => Assert.Equal((alone.Checksum, true), (split.Checksum, split.Division is not null)));

        CorpusSplit[] Validate(int ranks) => corpus.Run(ranks, rank => $"host{ranks}-{rank}", options => PreparedSequences.Prepare(
            model, rows, new() { Rules = DataRuleSet.Latest, Corpus = options with { MaxScoredTokens = 4000 } }).Validation!);
    }

    // The earlier rules wrap a row without a template.
    [Theory]
    [InlineData("llama2")]
    [InlineData("gpt2")]
    [InlineData("llama3")]
    public void Alpacas_template_gives_the_tokens_of_a_prompt_that_is_formatted_by_hand(string name)
    {
        PretrainedModel model = Expected.Model(name);
        Assert.Null(model.Tokenizer.ChatTemplate);
        string file = folder.Write(
            "a.jsonl", """{"instruction": "the fox", "input": "is late", "system": "tea", "output": "jumps"}""",
            """{"instruction": "the fox", "output": "jumps"}""");
        var rows = new LanguageData(file) { TestData = folder.Write("b.jsonl", """{"text": "a"}""") };

        PreparedSequences byHand = PreparedSequences.Prepare(model, rows, new() { Rules = new(4) });
        PreparedSequences byTemplate = PreparedSequences.Prepare(model, rows, new() { Rules = DataRuleSet.Latest });

        Assert.Equal(ListValues(byHand.Training), ListValues(byTemplate.Training));
        Assert.Equal((null, PromptFormat.WriteAlpaca(model)), (byHand.TemplateSource, byTemplate.TemplateSource));
        Assert.DoesNotContain(byTemplate.Report.Notices, static notice => notice.Text.Contains("template", StringComparison.Ordinal));
    }

    private static int[][] ListValues(CorpusSplit split) =>
        [.. Enumerable.Range(0, split.Count).Select(sample => split.Corpus.Read(split.RangesOf(sample)[0]))];

    private string[] List(CorpusSplit split)
    {
        PretrainedTokenizer tokenizer = PretrainedModel.Open(folder.PathOf("base")).Tokenizer;
        return Array.ConvertAll(ListValues(split), tokenizer.Decode);
    }

    private PreparedSequences Prepare(LanguageData data, int rules = DataRuleSet.LatestVersion) =>
        PreparedSequences.Prepare(folder.Create(), data, new() { Rules = new(rules) });

    private string WriteRows(string name, IEnumerable<int> numbers) =>
        folder.Write(name, [.. numbers.Select(static number => JsonSerializer.Serialize(new { text = $"{number}" }))]);
}
