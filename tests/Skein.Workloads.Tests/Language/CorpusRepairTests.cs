using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Data.Migrations;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Tests.Pretrained;

namespace Skein.Workloads.Tests.Language;

/// <summary>Counts the text that is tokenized again after an accident, and compares the tokens with the text's bytes.</summary>
[Trait("Tier", "Full")]
public sealed class CorpusRepairTests : IDisposable
{
    private const int Hosts = 4;

    private static readonly TextTokenizer Tokenizer = TextTokenizer.Create("bytes");

    private readonly CorpusFolder folder = new();
    private string text = Bible.Text[..600_000];

    // Stands for the build and the files' times, which are part of a manifest's key.
    private string version = "first";
    private long interruptedAfter = long.MaxValue;

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("text.txt", Hosts, 0.3)]
    [InlineData("rows.jsonl", Hosts, 0.3)]
    [InlineData("rows.jsonl", Hosts - 1, 0.6)]
    public void A_lost_host_costs_its_own_share(string name, int laterHosts, double max)
    {
        string file = Write(name);
        Assert.Equal(1, Prepare(file, Hosts, static rank => $"host{rank}"));

        // The survivors also get other ranks.
        Assert.InRange(Prepare(file, laterHosts, static rank => $"host{rank + 1}"), 0.2, max);
    }

    [Theory]
    [InlineData("text.txt")]
    [InlineData("rows.jsonl")]
    public void An_interruption_an_upgrade_and_an_edit_keep_the_other_segments(string name)
    {
        string file = Write(name);
        interruptedAfter = text.Length * 3 / 4;
        Assert.Throws<InvalidDataException>(() => PrepareAlone());
        interruptedAfter = long.MaxValue;
        Assert.InRange(PrepareAlone(), 0.25, 0.35);

        version = "upgraded";
        Assert.Equal(0, PrepareAlone());

        version = "edited";
        text = text.Replace("Let there be light:", "Let there be night:", StringComparison.Ordinal);
        Write(name);
        Assert.InRange(PrepareAlone(), 0.001, 0.15);

        double PrepareAlone() => Prepare(file, 1, static _ => "cache");
    }

    // Negative offsets count from the end of the entry: its checksum, its description and its last record.
    [Theory]
    [InlineData(100, "first")]
    [InlineData(100, "upgraded")]
    [InlineData(-1, "first")]
    [InlineData(-39, "upgraded")]
    [InlineData(-60, "first")]
    public void A_damaged_segment_is_tokenized_again(int offset, string laterVersion)
    {
        string file = Write("rows.jsonl");
        Prepare(file, 2, static _ => "cache");
        string entry = Directory.GetFiles(folder.PathOf("cache")).MaxBy(static path => new FileInfo(path).Length)!;
        Damage(entry, bytes => offset < 0 ? bytes.Length + offset : offset);

        version = laterVersion;
        Assert.InRange(Prepare(file, 2, static _ => "cache"), 0.01, 0.05);
        Assert.Equal(0, Prepare(file, 2, static _ => "cache"));
    }

    [Fact]
    public void A_damaged_manifest_is_not_believed()
    {
        string file = Write("text.txt");
        Remember();
        Damage(Assert.Single(Directory.GetFiles(folder.PathOf("cache"))), static bytes => bytes.AsSpan().IndexOf("12345"u8) + 1);

        Assert.Equal(12345, Remember());

        int Remember() => folder.Run(1, static _ => "cache", options => CorpusCache.Remember(
            "number", CorpusFiles.Find(file, CorpusFiles.HasTextExtension, options.Group), options, static () => 12345))[0];
    }

    // Segments outlast an upgrade. If a hash changes here, raise the format's version too.
    [Theory]
    [InlineData("qwen3", "text.txt", 2, "2 1feec015")]
    [InlineData("qwen3", "text.txt", DataRuleSet.LatestVersion, "2 9e4047cb")]
    [InlineData("llama2", "rows.jsonl", DataRuleSet.LatestVersion, "2 d00f50ad")]
    public void The_same_text_has_the_same_segments_in_every_release(string model, string name, int rules, string expected)
    {
        text = text[..20_000];
        string file = Write(name);

        TokenCorpus corpus = folder.Run(1, static _ => "cache", options =>
        {
            var settings = new FineTuningOptions { Corpus = options, Rules = new(rules) };
            var tokenizer = new SequenceTokenizer(Fixtures.Open(model), new(file), context: 8, settings);
            var files = CorpusFiles.Find(file, CorpusFiles.HasTextExtension, options.Group);
            return (files.IsText ? tokenizer.Open(files) : tokenizer.OpenJoined(files)).Corpus;
        })[0];

        string content = $"{corpus.ComputeChecksum()} {default(Segment)} {string.Concat(corpus.ReadShare(hasLabels: false))}";
        string hash = Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(content)))[..8];
        Assert.Equal(expected, $"{TextSegmenter.FormatVersion} {hash}");
    }

    private static void Damage(string entry, Func<byte[], int> findOffset)
    {
        byte[] bytes = File.ReadAllBytes(entry);
        bytes[findOffset(bytes)] ^= 1;
        // An earlier corpus may still have the entry open.
        File.Delete(entry);
        File.WriteAllBytes(entry, bytes);
    }

    private string Write(string name)
    {
        IEnumerable<string> rows = text.Chunk(1000).Select(static part => JsonSerializer.Serialize(new { text = new string(part) }));
        return folder.Write(name, CorpusFiles.HasTextExtension(name) ? text : string.Join('\n', rows));
    }

    /// <summary>Returns the share of the text that was tokenized.</summary>
    private double Prepare(string file, int ranks, Func<int, string> cacheOf)
    {
        long encoded = 0;
        int[][] tokens = folder.Run(ranks, cacheOf, options =>
        {
            var files = CorpusFiles.Find(file, CorpusFiles.HasTextExtension, options.Group);
            var recipe = new CorpusRecipe<Notice[]>(version, [files], Width: 1, writer => Tokenize(files, writer, options));
            TokenCorpus corpus = CorpusCache.Open(recipe, options).Corpus;
            return corpus.ReadShare(hasLabels: false).SelectMany(one => corpus.Read(new(one.Start, one.Record.Length))).ToArray();
        });
        Assert.Equal(text, Tokenizer.Decode([.. tokens.SelectMany(static share => share)]));
        return (double)encoded / text.Length;

        Notice[] Tokenize(CorpusFiles files, CorpusWriter writer, CorpusOptions options)
        {
            var encoding = new TextEncoding("counted", new(Tokenizer), (piece, _) => Encode(piece));
            if (!files.IsText)
            {
                return files.ReadTable(
                    new(), DocumentTable.IsColumn, writer.Discard, options,
                    pass => DocumentTable.Tokenize(pass, writer, encoding, options));
            }

            new TextShares(files, encoding: null, TextCuts.Anywhere, options).Tokenize(writer, encoding);
            return [];
        }

        int[] Encode(string piece) => Interlocked.Add(ref encoded, piece.Length) <= interruptedAfter
            ? [.. Tokenizer.Encode(piece)]
            : throw new InvalidDataException("interrupted");
    }
}
