using System.Text;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Tests.Language;

/// <summary>The text on each side of a corpus's split, against its documents. A low limit of scored tokens makes a corpus long.</summary>
public sealed class TextSplitTests : IDisposable
{
    private const int Short = 1 << 20, Long = 600;

    private readonly CorpusFolder folder = new();
    private readonly Random random = new(1);

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("files", Short)]
    [InlineData("files", Long)]
    [InlineData("rows.jsonl", Short)]
    [InlineData("rows.jsonl", Long)]
    [InlineData("lines.txt", Short)]
    [Trait("Tier", "Full")]
    public void Copies_of_a_document_are_whole_and_on_one_side(string name, int maxScored)
    {
        string[] documents = [.. Enumerable.Repeat(Draw(30), 5).SelectMany(static copy => copy)];
        random.Shuffle(documents);

        PreparedWindows data = Prepare(new() { Data = Write(name, documents) }, maxScored);

        Assert.Equal(15, ListLines(data.Test).Length);
        Assert.Empty(ListLines(data.Test).Intersect(ListLines(data.Training)));
        Assert.Equal(documents.Order(), ListLines(data.Training).Concat(ListLines(data.Test)).Order());
        Assert.Equal("duplicates", Assert.Single(data.Report.Notices).Code);
    }

    [Theory]
    [InlineData("txt")]
    [InlineData("jsonl")]
    public void Every_file_is_trained_on_and_tested_on(string extension)
    {
        string[][] files = [Draw(200), Draw(300), Draw(20)];
        foreach ((int at, string[] lines) in files.Index()) Write($"wiki/{at}.{extension}", lines);

        PreparedWindows data = Prepare(new() { Data = folder.PathOf("wiki") }, Short);

        Assert.Equal([20, 30, 2], files.Select(lines => lines.Intersect(ListLines(data.Test)).Count()));
        Assert.Equal([180, 270, 18], files.Select(lines => lines.Intersect(ListLines(data.Training)).Count()));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_long_corpus_holds_out_only_what_is_scored()
    {
        string[] documents = Draw(25_000);

        PreparedWindows data = Prepare(new() { Data = Write("rows.jsonl", documents) }, maxScored: 4000);

        Assert.Equal((4000, 996_000), (data.Test.Corpus.Length, data.Training.Corpus.Length));
        Assert.Equal(3999 / 8, data.Test.Count);
        Assert.All(documents.Chunk(2500), part => Assert.InRange(part.Intersect(ListLines(data.Test)).Count(), 8, 12));
    }

    [Theory]
    [InlineData("rows.jsonl", Long)]
    [InlineData("lines.txt", Short)]
    public void Test_data_that_overlaps_keeps_all_text_and_gets_a_second_split(string name, int maxScored)
    {
        string[] documents = Draw(220);
        var job = new TaskOptions { Data = Write(name, documents[..200]), TestData = Write("new", documents[180..]) };

        PreparedWindows data = Prepare(job, maxScored);

        Assert.Equal(documents[..200], ListLines(data.Training));
        Assert.Equal(documents[180..], ListLines(data.Test));
        Assert.Equal(documents[200..], ListLines(data.UnseenTest!));
    }

    [Fact]
    public void A_long_file_gets_a_note_that_copies_within_it_are_not_found()
    {
        PreparedWindows data = Prepare(new() { Data = Write("lines.txt", Draw(2000)) }, Long);

        Assert.Equal("score-caveat", Assert.Single(data.Report.Notices).Code);
    }

    [Theory]
    [InlineData("\r")]
    [InlineData("\r\n")]
    public void A_copy_with_other_line_ends_is_found(string lineEnd)
    {
        string[] lines = Draw(90);
        var job = new TaskOptions { Data = Write("a.txt", lines), TestData = folder.Write("b.txt", string.Join(lineEnd, lines[7..])) };

        Assert.Equal([true], Prepare(job, Short).Audit.Seen?.Distinct());
    }

    [Fact]
    public void Files_are_held_out_by_their_names()
    {
        string[][] splits = [Draw(50), Draw(10), Draw(10)];
        foreach ((string[] lines, string name) in splits.Zip(["train", "valid", "test"])) Write($"set/{name}.jsonl", lines);

        PreparedWindows data = Prepare(new() { Data = folder.PathOf("set") }, Short);

        Assert.Equal(splits, new[] { data.Training, data.Validation!, data.Test }.Select(ListLines));
    }

    [Fact]
    public void A_stored_run_keeps_its_leaking_split_with_a_warning()
    {
        string[] documents = Draw(50);

        PreparedWindows data = Prepare(new() { Data = Write("files", [.. documents, .. documents]), DataRules = 5 }, Short);

        Assert.Equal(documents[40..], ListLines(data.Test));
        Assert.Equal("duplicate-leakage", Assert.Single(data.Report.Notices).Code);
    }

    private static string[] ListLines(CorpusSplit side)
    {
        int[] tokens = side.Corpus.Read(new(0, (int)side.Corpus.Length));
        return Encoding.UTF8.GetString(Array.ConvertAll(tokens, static token => (byte)token)).Split('\n')[..^1];
    }

    // With its line break, each has 40 tokens.
    private string[] Draw(int count) => [.. Enumerable.Range(0, count).Select(_ => random.GetString("abcdefghijklmnop", 39))];

    private string Write(string name, string[] documents)
    {
        if (Path.GetExtension(name) == ".jsonl") documents = Array.ConvertAll(documents, static text => $$"""{"text": "{{text}}"}""");
        if (Path.HasExtension(name)) return folder.Write(name, string.Join('\n', documents) + "\n");
        foreach ((int at, string text) in documents.Index()) folder.Write($"{name}/{at}.txt", text + "\n");
        return folder.PathOf(name);
    }

    /// <summary>Returns the result of one process, after checking that three hosts get the same.</summary>
    private PreparedWindows Prepare(TaskOptions job, int maxScored)
    {
        var language = new LanguageOptions { TextFile = job.Data, Tokenizer = "bytes", Context = 8 };
        PreparedWindows alone = folder.Run(1, static _ => "alone", Run)[0];
        PreparedWindows[] ranks = folder.Run(3, static rank => $"host{rank}", Run);
        Assert.All(ranks, rank => Assert.Equal(alone.Training.Checksum, rank.Training.Checksum));
        Assert.All(ranks, rank => Assert.Equal(alone.Report, rank.Report));
        Assert.All(ranks, rank => Assert.Equal(alone.Audit.Texts!.Value.Trained.Hashes, rank.Audit.Texts!.Value.Trained.Hashes));
        Assert.Equal(ListScored(alone), ranks.SelectMany(ListScored));
        return alone;

        PreparedWindows Run(CorpusOptions own) => new TextWindows(language, job, own with { MaxScoredTokens = maxScored }).Prepare();

        static string[] ListScored(PreparedWindows data) => CorpusFolder.ListOwned(new WindowDataset(data.Test));
    }
}
