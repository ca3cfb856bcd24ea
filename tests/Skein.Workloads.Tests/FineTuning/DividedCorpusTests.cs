using System.Text.Json;
using Skein.Collectives.Primitives;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Splitting;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;
using Skein.Workloads.Tests.Language;
using Skein.Workloads.Texts;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>Fine-tuning data that ranks tokenize in shares, against one process.</summary>
public sealed class DividedCorpusTests : IDisposable
{
    private readonly CorpusFolder folder = new();
    private readonly CharacterModel characters = new();

    public void Dispose()
    {
        folder.Dispose();
        characters.Dispose();
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("text", false, 6)]
    [InlineData("text", true, 5)]
    [InlineData("text", true, 4)]
    [InlineData("output", false, 5)]
    public void Ranks_have_the_samples_the_order_and_the_report_of_one_process(string column, bool isPacked, int rules)
    {
        PretrainedModel model = characters.Create();
        // Only the later ranks see the copies, and only the last one the unused field.
        IEnumerable<string> rows = Enumerable.Range(0, isPacked ? 3000 : 300).Select(row => JsonSerializer.Serialize(
            new Dictionary<string, string>
            {
                [column == "text" ? "source" : "instruction"] = "é",
                [column] = $"{Math.Min(row, 200)}{new string('x', row % 40)}",
                [row == 299 ? "note" : column == "text" ? "title" : "input"] = "",
            }));
        var data = new LanguageData(folder.Write("rows.jsonl", string.Join('\n', rows))) { IsPacked = isPacked };
        Workload Create(CorpusOptions options) =>
            FineTuningWorkload.ForLanguageModel(model, data, new() { Context = 32, Rules = new(rules), Corpus = options });

        Compare(Create, isDivided: rules >= 5, rules == 6 ? "copies stay on one side" : "sample of…held-out sequences");
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(5, "sample of…of the 120 held-out rows")]
    [InlineData(6, "rows.csv")]
    public void Ranks_divide_the_texts_of_a_classifier(int rules, string note)
    {
        IEnumerable<string> rows = Enumerable.Range(0, 600).Select(static row =>
            $"{(row % 3 == 0 ? "card" : "tea")},the user {row} {string.Concat(Enumerable.Repeat("is late ", row % 9))}");
        string data = folder.Write("rows.csv", string.Join('\n', rows.Prepend("topic,body")));

        Compare(options => CreateClassifier(new() { Data = data, DataRules = rules }, options), isDivided: true, note);
    }

    [Theory]
    [InlineData(1000, null, 30)]
    [InlineData(1000, 0.5, 300)]
    [InlineData(1 << 20, null, 120)]
    [Trait("Tier", "Full")]
    public void A_classifier_trains_on_every_text_that_it_does_not_score(long maxSmallBytes, double? share, int scored)
    {
        // Each text fills the context of 16 tokens, so 30 are worth scoring.
        IEnumerable<string> rows = Enumerable.Range(0, 600).Select(static row =>
            $"{(row % 3 == 0 ? "card" : "tea")},the user {row} {string.Concat(Enumerable.Repeat("is late ", 9))}");
        var job = new TaskOptions { Data = folder.Write("rows.csv", string.Join('\n', rows.Prepend("topic,body"))) };

        TrainingData data = folder.Run(1, static _ => "cache", options => CreateClassifier(
            job with { ValidationSplit = share }, options with { MaxSmallBytes = maxSmallBytes, MaxScoredTokens = 30 * 16 })
            .LoadAsync().Block())[0];

        Assert.Equal((600 - scored, scored), (data.Train.Count, data.Test.Count));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("llama2")]
    [InlineData("qwen3")]
    public void Texts_have_the_tokens_of_whole_documents_with_an_end_between_them(string name)
    {
        PretrainedModel model = Expected.Model(name);
        string[] texts = [Bible.Text[..70_000], Bible.Text[70_000..71_000]];
        folder.Write("books/1.txt", texts[0]);
        folder.Write("books/2.md", texts[1]);
        int[] expected = [.. model.Tokenizer.Encode(texts[0]), model.Tokenizer.EosToken!.Id, .. model.Tokenizer.Encode(texts[1])];
        var data = new LanguageData(folder.PathOf("books")) { TestData = folder.PathOf("books") };

        TokenSource corpus = folder.Run(3, static rank => $"host{rank}", options =>
            PreparedSequences.Prepare(model, data, new() { Corpus = options with { MayDivide = false } }))[2].Training.Corpus;

        Assert.Equal(expected, corpus.Read(new(0, (int)corpus.Length)));
    }

    [Fact]
    public void Another_tokenizer_or_template_gets_tokens_of_its_own()
    {
        var data = new LanguageData(folder.Write("rows.jsonl", """{"instruction": "q", "output": "a"}"""));
        Assert.True(Tokenizes(characters.Create()));
        Assert.False(Tokenizes(characters.Create()));
        Assert.True(Tokenizes(characters.Create(CharacterModel.WithCalls)));
        string tokenizer = characters.PathOf("base/tokenizer.json");
        File.WriteAllText(tokenizer, File.ReadAllText(tokenizer).Replace("\"q\"", "\"é\"", StringComparison.Ordinal));
        Assert.True(Tokenizes(PretrainedModel.Open(characters.PathOf("base"))));

        bool Tokenizes(PretrainedModel model)
        {
            bool hasRead = false;
            folder.Run(1, static _ => "cache", options =>
                PreparedSequences.Whole(model, data, new() { Corpus = options with { Progress = _ => hasRead = true } }));
            return hasRead;
        }
    }

    [Theory]
    [InlineData("note")]
    [InlineData("system")]
    [Trait("Tier", "Full")]
    public void A_large_corpus_has_the_samples_and_the_line_numbers_of_a_small_one(string lateKey)
    {
        PretrainedModel model = characters.Create();
        string padding = new('x', 4000);
        IEnumerable<string> rows = Enumerable.Range(1, 120).Select(row =>
            $$"""{"instruction": "{{row}}", "output": "a", "weight": {{(row == 110 ? 0 : 1)}}, "page": "{{padding}}" """
            + (row == 100 ? $$""", "{{lateKey}}": "s"}""" : "}"));
        var data = new LanguageData(folder.Write("rows.jsonl", string.Join('\n', rows)));

        PreparedSequences small = Prepare(ranks: 1, maxSmallBytes: 1 << 20);
        PreparedSequences large = Prepare(ranks: 3, maxSmallBytes: 1000);

        MessageAssert.Names("line 110: 'weight'", string.Join('\n', large.Report));
        Assert.Equal(small.Report, large.Report);
        Assert.Equal(small.Training.Checksum, large.Training.Checksum);

        PreparedSequences Prepare(int ranks, long maxSmallBytes) => folder.Run(ranks, _ => $"cache{ranks}", options =>
        {
            CorpusOptions corpus = options with { MaxSmallBytes = maxSmallBytes, SegmentBytes = 500, MaxScoredTokens = 1 << 20 };
            return PreparedSequences.Prepare(model, data, new() { Corpus = corpus });
        })[0];
    }

    [Theory]
    [InlineData("parts")]
    [InlineData("parts/*.txt")]
    public void A_stored_run_keeps_reading_text_files_as_a_table(string path)
    {
        PretrainedModel model = characters.Create();
        string rows = "prompt,completion\n" + string.Concat(Enumerable.Range(0, 20).Select(static row => $"q{row},a\n"));
        folder.Write("parts/1.txt", rows);
        folder.Write("parts/2.txt", rows);
        folder.Write("books/1.txt", Bible.Text[..500]);

        Assert.Equal(ExampleReader.Completions, Prepare(path, rules: 4).Format);
        Assert.Equal(SequenceTokenizer.PlainText, Prepare("books", rules: 4).Format);
        MessageAssert.Names("warning: …is learned as plain text", string.Join('\n', Prepare(path, rules: 5).Report));

        PreparedSequences Prepare(string name, int rules) => folder.Run(2, static _ => "cache", options =>
            PreparedSequences.Prepare(model, new(folder.PathOf(name)), new() { Rules = new(rules), Corpus = options }))[1];
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void The_memory_estimate_counts_a_workers_share_of_the_index()
    {
        PretrainedModel model = characters.Create();
        string rows = string.Concat(Enumerable.Range(0, 1000).Select(static row => $"{{\"text\": \"{row}\"}}\n"));
        var data = new LanguageData(folder.Write("rows.jsonl", rows));
        var alone = new MemoryUse(Samples: 8, MicroBatches: 1, OptimizerStates: 2) { DividesRows = true };

        NetworkData prepared = folder.Run(1, static _ => "cache", options => new NetworkData(
            new LanguageFineTuningTask(), new(),
            FineTuningWorkload.ForLanguageModel(model, data, new() { Rules = DataRuleSet.Latest, Corpus = options })))[0];

        using (prepared)
        {
            double index = prepared.EstimateMemory(alone)!.Value.Likely;
            Assert.InRange(index, 16 * 1000, 100 * 1000);
            Assert.Equal(index / 4, prepared.EstimateMemory(alone with { Workers = 4 })!.Value.Likely, tolerance: 1);
        }
    }

    [Fact]
    public void Options_for_tables_are_named_beside_a_text()
    {
        PretrainedModel model = characters.Create();
        var data = new LanguageData(folder.Write("book.txt", Bible.Text[..500])) { Given = ["--epochs", "--separator"] };

        DataReport report =
            folder.Run(1, static _ => "cache", options => PreparedSequences.Prepare(model, data, new() { Corpus = options }))[0].Report;

        MessageAssert.Names("plain text, so --separator has no effect", string.Join('\n', report));
    }

    internal static Workload CreateClassifier(TaskOptions job, CorpusOptions options)
    {
        const int Context = 16;
        job = job with { Target = "topic", Group = options.Group };
        return FineTuningWorkload.ForTexts(
            Expected.Model("bert"), () => TextClassificationTask.PrepareTexts(job.PlanTable(), job, options, Context),
            new() { Context = Context, Rules = job.Rules, Corpus = options });
    }

    private void Compare(Func<CorpusOptions, Workload> create, bool isDivided, string note)
    {
        (TrainingData alone, string report) = folder.Run(1, static _ => "alone", Load)[0];
        MessageAssert.Names(note, report);

        // The second job finds the tokens of the first in the caches of its hosts.
        foreach (int count in (int[])[3, 4])
        {
            (TrainingData Data, string Report)[] ranks = folder.Run(count, static rank => $"host{rank}", Load);
            TrainingData[] owners = [.. ranks.Select(static rank => rank.Data).TakeLast(isDivided ? count : 1)];
            Assert.Equal(CorpusFolder.ListOwned(alone.Train), owners.SelectMany(static rank => CorpusFolder.ListOwned(rank.Train)));
            Assert.Equal(CorpusFolder.ListOwned(alone.Test), owners.SelectMany(static rank => CorpusFolder.ListOwned(rank.Test)));
            Assert.Equal(ListLabels(alone), owners.SelectMany(ListLabels));
            Assert.All(ranks, rank => Assert.Equal((alone.Train.Checksum, report), (rank.Data.Train.Checksum, rank.Report)));
            Assert.All(ranks, rank => Assert.Equal(CorpusFolder.ListOrder(alone.Train), CorpusFolder.ListOrder(rank.Data.Train)));
            if (!isDivided) continue;
            string[] fetched = folder.Run(count, static _ => "unused", options => FetchAll(ranks[options.Group.Rank].Data, options))[0];
            Assert.Equal(CorpusFolder.ListOwned(alone.Train), fetched);
        }

        if (alone.Split is not null) Assert.Equal(alone.Test.Count, ListLabels(alone).Length);

        static string[] FetchAll(TrainingData data, CorpusOptions options)
        {
            bool fetches = options.Group.Rank == 0;
            long[] samples = [.. Enumerable.Range(0, fetches ? data.Train.Count : 0)];
            var fetched = new TokenExchange((TokenDataset)data.Train, options.Group).Fetch(samples);
            return fetches ? CorpusFolder.ListOwned(fetched) : [];
        }

        static short[] ListLabels(TrainingData data) => data.Split?.Of(RowRole.Test).Labels ?? [];

        (TrainingData Data, string Report) Load(CorpusOptions options)
        {
            Workload workload = create(options);
            return (workload.LoadAsync().Block(), string.Join('\n', workload.InspectData!().Report));
        }
    }
}
