using System.IO.Compression;
using System.Text;
using System.Text.Json;
using Skein.Data.Migrations;
using Skein.Data.Storage;
using Skein.TestKit;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Tests.Language;

/// <summary>Texts that ranks tokenize in shares, against the tokens of the whole text.</summary>
public sealed class CorpusTests : IDisposable
{
    private const int Context = 500;

    // With a stretch that has no place to cut, and runs of whitespace that must not be cut.
    private static readonly string Text =
        Bible.Text[..50_000] + new string('語', 12_000) + string.Concat(Enumerable.Repeat("é \u3000 \n\n", 5000));

    private readonly CorpusFolder folder = new();

    public void Dispose() => folder.Dispose();

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("bytes", 3)]
    [InlineData("gpt2", 5)]
    public void Ranks_without_a_common_disk_hold_equal_ranges_of_the_whole_texts_windows(string tokenizer, int ranks)
    {
        string file = folder.Write("text.txt", Text);
        int[] tokens = [.. TextTokenizer.Create(tokenizer).Encode(Text)];
        string[] expected = ListWindows(tokens[..^(tokens.Length / 10)]);
        WindowDataset alone = folder.Run(1, static _ => "alone", options => Prepare(file, options, tokenizer).Training)[0];

        WindowDataset[] shares = folder.Run(ranks, static rank => $"host{rank}", options => Prepare(file, options, tokenizer).Training);

        Assert.Equal(expected, shares.SelectMany(CorpusFolder.ListOwned));
        Assert.All(shares, share => Assert.InRange(share.Owned.Count, expected.Length / ranks, (expected.Length / ranks) + 1));
        Assert.All(shares, share => Assert.Equal(CorpusFolder.ListOrder(alone), CorpusFolder.ListOrder(share)));
        Assert.All(shares, share => Assert.Equal(alone.Checksum, share.Checksum));
        Assert.Equal(Enumerable.Sequence(0L, expected.Length - 1, 1), CorpusFolder.ListOrder(alone).Order());
    }

    [Theory]
    [InlineData("books")]
    [InlineData("books/*.md")]
    [InlineData("text.txt.gz")]
    [InlineData("lines.jsonl")]
    public void Every_form_of_a_text_has_the_same_windows(string path)
    {
        string[] lines = Bible.Text[..40_000].Split('\n');
        string text = string.Concat(lines.Select(static line => line + "\n"));
        folder.Write("books/2.md", text[..100]);
        folder.Write("books/10.md", text[100..]);
        folder.Write("books/cover.png", "no text");
        folder.Write("lines.jsonl", string.Join('\n', lines.Select(static line => JsonSerializer.Serialize(new { text = line }))));
        using (var packed = new GZipStream(File.Create(folder.PathOf("text.txt.gz")), CompressionLevel.Fastest))
        {
            packed.Write(Encoding.UTF8.GetBytes(text));
        }

        WindowDataset[] shares = folder.Run(2, static rank => $"host{rank}", options => Prepare(folder.PathOf(path), options).Training);

        int[] tokens = [.. text.Select(static letter => (int)letter)];
        Assert.Equal(ListWindows(tokens[..^(tokens.Length / 10)]), shares.SelectMany(CorpusFolder.ListOwned));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    [Trait("Tier", "Full")]
    public void Tokens_are_made_again_only_if_the_text_has_changed_or_some_are_lost()
    {
        string file = folder.Write("text.txt", Text);
        Assert.True(Tokenizes(3, static rank => $"host{rank}"));
        Assert.False(Tokenizes(3, static rank => $"host{rank}"));
        Assert.False(Tokenizes(4, static rank => $"host{3 - rank}"));

        Assert.True(Tokenizes(2, static _ => "shared"));
        Assert.False(Tokenizes(1, static _ => "shared"));
        File.WriteAllBytes(Directory.GetFiles(folder.PathOf("shared")).MaxBy(static entry => new FileInfo(entry).Length)!, []);
        Assert.True(Tokenizes(2, static _ => "shared"));
        File.WriteAllText(file, Text.Replace("God", "Gad", StringComparison.Ordinal));
        Assert.True(Tokenizes(2, static _ => "shared"));

        // A cache that cannot be created is done without.
        Assert.True(Tokenizes(2, static _ => "text.txt/cache"));

        bool Tokenizes(int ranks, Func<int, string> cacheOf)
        {
            bool hasRead = false;
            WindowDataset[] shares =
                folder.Run(ranks, cacheOf, options => Prepare(file, options with { Progress = _ => hasRead = true }).Training);
            int[] tokens = [.. File.ReadAllBytes(file).Select(static value => (int)value)];
            Assert.Equal(ListWindows(tokens[..^(tokens.Length / 10)]), shares.SelectMany(CorpusFolder.ListOwned));
            return hasRead;
        }
    }

    [Fact]
    public void A_sample_is_scored_unless_the_user_chooses_the_held_out_text()
    {
        string text = Bible.Text[..40_000];
        int[] tokens = [.. text.Select(static letter => (int)letter)];
        string file = folder.Write("books/a.txt", text), test = folder.Write("books/b.txt", text[..3000]);

        (_, string[] sampled, string report) = Score(file, new());
        Assert.Equal(ListWindows(tokens[36_000..])[..1], sampled);
        MessageAssert.Names("note: …sample of 1 of the 7 held-out windows", report);

        (int trained, string[] scored, report) = Score(file, new() { ValidationSplit = 0.25 });
        Assert.Equal(59, trained);
        Assert.Equal(ListWindows(tokens[30_000..]), scored);
        Assert.DoesNotContain("note:", report, StringComparison.Ordinal);

        (trained, scored, report) = Score(folder.PathOf("books"), new() { TestData = test });
        Assert.Equal(79, trained);
        Assert.Equal(ListWindows(tokens[..3000]), scored);
        MessageAssert.Names("b.txt is test data, and is not trained on", report);

        (int Trained, string[] Scored, string Report) Score(string path, TaskOptions job)
        {
            var ranks = folder.Run(2, static _ => "cache", options => Prepare(path, options, job: job));
            return (ranks[0].Training.Count, [.. ranks.SelectMany(static rank => CorpusFolder.ListOwned(rank.Test))], ranks[0].Report);
        }
    }

    [Fact]
    public void A_short_text_has_the_checksum_of_its_tensors_and_a_uniform_order()
    {
        string file = folder.Write("text.txt", Bible.Text[..20_000]);
        using WorkloadData tensors = TextWindows.Load(new() { TextFile = file, Tokenizer = "bytes", Context = Context });

        WindowDataset[] ranks =
            folder.Run(3, static _ => "cache", options => Prepare(file, options with { MaxSmallBytes = 20_000 }).Training);

        Assert.All(ranks, rank => Assert.Equal(tensors.Train.Fingerprint(), rank.Fingerprint()));
        Assert.All(ranks, rank => Assert.Equal(CorpusFolder.ListOwned(tensors.Train), CorpusFolder.ListOwned(rank)));
        Assert.Null(ranks[0].Shuffle(seed: 1, epoch: 0));
    }

    [Fact]
    public void A_stored_run_keeps_reading_a_tables_file_as_text()
    {
        string text = string.Concat(Enumerable.Repeat("{\"text\": \"the quick brown fox jumps over the lazy dog\"}\n", 200));
        string file = folder.Write("rows.jsonl", text);
        uint? stored = Identify(folder.Write("rows.txt", text), new());

        Assert.NotEqual(stored, Identify(file, new()));
        Assert.Equal(stored, Identify(file, new() { Data = file, DataRules = 4 }));
        Assert.Equal(stored, Identify(file, new() { ReadResumedChecksum = () => stored }));

        uint? Identify(string path, TaskOptions job) =>
            folder.Run(1, static _ => "cache", options => Prepare(path, options with { MaxSmallBytes = 1 << 20 }, job: job))[0]
                .Training.Checksum;
    }

    [Fact]
    public void Only_a_stored_run_learns_a_table_without_a_text_column_as_text()
    {
        string text = "title,lyrics\n" + string.Concat(Enumerable.Repeat("a song,la la la\n", 400));
        string table = folder.Write("songs.csv", text);
        var values = new ResolvedValues();
        values.Open("model");
        values.Follow(values.Format());

        MessageAssert.Names("'lyrics'….txt", Assert.Throws<InvalidDataException>(() => PrepareSmall(table)).Message);

        var stored = PrepareSmall(table, new() { Resolved = values.Open("model") });
        Assert.Equal(PrepareSmall(folder.Write("songs.txt", text)).Training.Checksum, stored.Training.Checksum);
    }

    [Fact]
    public void Rows_without_a_text_are_counted()
    {
        string rows = string.Concat(Enumerable.Repeat("{\"text\": \"the quick brown fox\"}\n{\"content\": \"jumps\"}\n", 300));

        MessageAssert.Names("left out 300 rows", PrepareSmall(folder.Write("rows.jsonl", rows)).Report);
    }

    [Theory]
    [InlineData("LICENSE.txt", "c4-0.json.gz")]
    [InlineData("README.md", "00.jsonl.zst")]
    public void A_note_beside_larger_data_is_not_the_corpus(string note, string data)
    {
        folder.Write($"set/{note}", "a few words");
        folder.Write($"set/{data}", Bible.Text[..1000]);
        folder.Write("books/1.txt", Bible.Text[..2000]);
        folder.Write($"books/{data}", Bible.Text[..1000]);

        Assert.False(HoldsTexts("set"));
        Assert.True(HoldsTexts("books"));

        bool HoldsTexts(string name)
        {
            try
            {
                return CorpusFiles.Find(folder.PathOf(name), static _ => true, ReadingGroup.Alone).IsText;
            }
            catch (FileNotFoundException)
            {
                return false;
            }
        }
    }

    [Fact]
    public void Test_files_among_the_training_files_are_left_out_or_named()
    {
        string rows = string.Concat(Enumerable.Repeat("{\"text\": \"the quick brown fox\"}\n", 300));
        string training = folder.Write("set/train.jsonl", rows);
        var job = new TaskOptions { TestData = folder.Write("set/test.jsonl", rows.Replace("fox", "cat", StringComparison.Ordinal)) };

        Assert.Equal(PrepareSmall(training, job).Training.Checksum, PrepareSmall(folder.PathOf("set"), job).Training.Checksum);
        MessageAssert.Names("warning: …300 of 300 held-out passages…test.jsonl", PrepareSmall(job.TestData, job).Report);
        MessageAssert.Names("note: …test.jsonl is part of the corpus…--test-data", PrepareSmall(folder.PathOf("set")).Report);
    }

    [Fact]
    public void A_bad_byte_in_a_later_share_is_named_by_its_line()
    {
        string file = folder.PathOf("text.txt");
        File.WriteAllText(file, string.Concat(Enumerable.Repeat("one line\n", 9000)) + "Über" + new string('a', 9000), Encoding.Latin1);
        var error = Assert.Throws<InvalidDataException>(() => folder.Run(3, static _ => "cache", options => Prepare(file, options)));
        MessageAssert.Names("not UTF-8…line 9001…0xDC", error.Message);
    }

    private static (WindowDataset Training, WindowDataset Test, string Report) Prepare(
        string path, CorpusOptions options, string tokenizer = "bytes", TaskOptions? job = null)
    {
        var language = new LanguageOptions { TextFile = path, Tokenizer = tokenizer, Context = Context };
        // These rules hold out the end, so the windows of each side are known. TextSplitTests has the split of a new run.
        job = (job ?? new()) with { DataRules = job?.DataRules ?? DataRuleSet.OfNamedWorkloads.Version };
        (CorpusSplit training, CorpusSplit test, DataReport report) = new TextWindows(language, job, options).Prepare();
        return (new(training), new(test), string.Join('\n', report));
    }

    private (WindowDataset Training, WindowDataset Test, string Report) PrepareSmall(string path, TaskOptions? job = null) =>
        folder.Run(2, static _ => "cache", options => Prepare(path, options with { MaxSmallBytes = 1 << 20 }, job: job))[0];

    private static string[] ListWindows(int[] tokens) =>
    [
        .. Enumerable.Range(0, (tokens.Length - 1) / Context).Select(window => tokens.Skip(window * Context))
            .Select(static rest => $"{string.Join(' ', rest.Take(Context))} > {string.Join(' ', rest.Skip(1).Take(Context))}"),
    ];
}
