using System.Text;
using System.Text.Json;
using ICSharpCode.SharpZipLib.BZip2;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Storage;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tests.FineTuning;

namespace Skein.Workloads.Tests.Language;

/// <summary>Corpora in the forms that people download, against the articles that were written into them.</summary>
public sealed class DownloadedCorpusTests : IDisposable
{
    private static readonly string[] Articles = [.. Enumerable.Range(0, 24).Select(static at => $"Town {at}\n\nHills & dales, {at}.")];

    private readonly CorpusFolder folder = new();
    private readonly CharacterModel characters = new();

    public void Dispose()
    {
        folder.Dispose();
        characters.Dispose();
    }

    [Theory]
    [InlineData("AA/wiki_00", "tags", 1)]
    [InlineData("AA/wiki_00.bz2", "tags", 3)]
    [InlineData("AA/wiki_00", "json", 3)]
    [InlineData("AA/wiki_00.bz2", "json", 1)]
    [InlineData("00.jsonl.zst", "json", 3)]
    [InlineData("00.zst", "json", 1)]
    [Trait("Tier", "Full")]
    public void Every_article_is_learned_with_its_end_and_without_markup(string name, string format, int ranks)
    {
        Write($"wiki/de/{name}", Format(Articles[..12], format));
        Write($"wiki/en/{name}", Format(Articles[12..], format));
        folder.Write("wiki/README.md", "Articles");

        (string text, string[] sources) = Read("wiki", ranks);

        Assert.Equal(string.Concat(Articles.Select(static article => $"<s>{article}</s>")), text);
        Assert.Equal(["de", "en"], sources);
        Assert.Equal(string.Concat(Articles[..12].Select(static article => $"<s>{article}</s>")), Read($"wiki/de/{name}", ranks).Text);
    }

    [Fact]
    public void Hosts_that_divide_a_corpus_score_each_folder_on_its_own_text()
    {
        foreach (char letter in "abc")
        {
            Write($"wiki/{letter}/0.jsonl", Format([.. Enumerable.Range(20, 40).Select(length => new string(letter, length))], "json"));
        }

        PretrainedModel model = characters.Create();

        (string Name, long Bytes, string Text)[] alone = folder.Run(1, static _ => "alone", ListSources)[0];

        Assert.Equal(["a", "b", "c"], alone.Select(static source => source.Name));
        Assert.All(alone, static source => Assert.Equal(new string(source.Name[0], (int)source.Bytes), source.Text));
        Assert.All(folder.Run(3, static rank => $"host{rank}", ListSources), sources => Assert.Equal(alone, sources));

        (string Name, long Bytes, string Text)[] ListSources(CorpusOptions options)
        {
            var data = new LanguageData(folder.PathOf("wiki")) { JoinsDocuments = true };
            CorpusSplit test = PreparedSequences.Prepare(model, data, new() { Corpus = options, Context = 16, Rules = DataRuleSet.Latest })
                .Test;
            ScoredSource[] sources = SourceSequences.Gather(new(test, fixedLength: null), new(model.Tokenizer), options.Group, []);
            return Array.ConvertAll(sources, source => (source.Name, source.Size.Bytes, SpellScored(source.Samples.Split)));
        }

        string SpellScored(CorpusSplit split)
        {
            IEnumerable<int> values = Enumerable.Range(0, split.Count).SelectMany(at => split.Corpus.Read(split.RangesOf(at)[0]).Skip(1));
            return string.Concat(values.Where(static value => value > CharacterModel.End).Select(model.Tokenizer.TextOf));
        }
    }

    [Fact]
    public void The_numbered_folders_of_WikiExtractor_are_one_source()
    {
        Write("wiki/AA/wiki_99", Format(Articles[..12], "tags"));
        Write("wiki/AB/wiki_00", Format(Articles[12..], "tags"));

        Assert.Empty(Read("wiki", ranks: 1).Sources);
    }

    [Fact]
    public void Texts_mix_their_codecs_and_a_compressed_copy_counts_once()
    {
        string[] names = ["a.txt", "b.txt.zst", "c.bz2"];
        foreach (string name in names) Write($"texts/{name}", $"the text of {name}");
        Write("texts/a.txt.zst", "the text of a.txt");
        Write("texts/d.txt.bz2", "");

        Assert.StartsWith(string.Join("</s>", names.Select(static name => $"<s>the text of {name}")), Read("texts", ranks: 2).Text);
    }

    [Fact]
    public void Stored_runs_keep_their_files()
    {
        Write("texts/a.txt", Bible.Text[..1000]);
        Write("texts/b.txt.zst", "more");
        Write("rows/a.csv", "x\n1\n");
        Write("rows/b.csv.bz2", "x\n2\n");

        Assert.Single(CorpusFiles.Find(folder.PathOf("texts"), static _ => true, ReadingGroup.Alone, DataRuleSet.OfNamedWorkloads).Files);
        Assert.Single(Table.Open(folder.PathOf("rows")).Files);
        Assert.Equal(2, Table.Open(folder.PathOf("rows/*.bz2")).Read(new ColumnSpec("x", ColumnKind.Number)).Single()[0].Numbers[0]);
    }

    [Theory]
    [InlineData("cut.zst")]
    [InlineData("cut.bz2")]
    public void A_file_that_is_cut_anywhere_within_a_stream_is_refused(string name)
    {
        byte[] first = Compress(name, "the first stream"u8.ToArray());
        byte[] both = [.. first, .. Compress(name, "and the second"u8.ToArray())];

        foreach (int length in Enumerable.Range(4, both.Length - 4).Except([first.Length]))
        {
            var file = new DataFile(name, length, () => new MemoryStream(both, 0, length));
            MessageAssert.Names($"{name}…truncated", Assert.Throws<InvalidDataException>(() => FileFormats.ReadStart(file)).Message);
        }
    }

    [Fact]
    public void An_article_without_its_end_is_refused()
    {
        Write("wiki_00", Format(Articles[..1], "tags")[..^8]);

        MessageAssert.Names("wiki_00…line 7…</doc>", Assert.Throws<InvalidDataException>(() => Read("wiki_00", ranks: 1)).Message);
    }

    [Theory]
    [InlineData("dump")]
    [InlineData("dump/dewiki-multistream1.xml-p1p9.bz2")]
    public void A_raw_dump_is_refused_with_the_way_to_extract_it(string path)
    {
        Write("dump/dewiki-multistream1.xml-p1p9.bz2", "<mediawiki>\n<page></page></mediawiki>");
        Write("dump/dewiki-multistream-index.txt.bz2", "1:1:Town");

        MessageAssert.Names("xml-p1p9.bz2…wikiextractor", Assert.Throws<InvalidDataException>(() => Read(path, ranks: 1)).Message);
    }

    // Each format ends with a redirect.
    private static string Format(string[] articles, string format)
    {
        if (format == "json") return string.Join('\n', articles.Append("").Select(static text => JsonSerializer.Serialize(new { text })));
        return string.Concat(articles.Append("A & \"B\"\n\n").Select(static text =>
            $"<doc id=\"1\" url=\"?curid=1\" title=\"{text.Split('\n')[0]}\">\n{text.Replace("s &", "s &amp;")}\n\n</doc>\n"));
    }

    private static byte[] Compress(string name, byte[] content)
    {
        using var zstandard = new ZstdSharp.Compressor();
        if (Path.GetExtension(name) == ".zst") return zstandard.Wrap(content).ToArray();
        if (Path.GetExtension(name) != ".bz2") return content;
        using var packed = new MemoryStream();
        BZip2.Compress(new MemoryStream(content), packed, isStreamOwner: false, level: 1);
        return packed.ToArray();
    }

    // A compressed file gets two streams.
    private void Write(string name, string text)
    {
        byte[] bytes = Encoding.UTF8.GetBytes(text);
        int half = bytes.Length / 2;
        File.WriteAllBytes(folder.Write(name, ""), [.. Compress(name, bytes[..half]), .. Compress(name, bytes[half..])]);
    }

    private (string Text, string[] Sources) Read(string name, int ranks)
    {
        PretrainedModel model = characters.Create();
        var data = new LanguageData(folder.PathOf(name)) { TestData = folder.PathOf(name), JoinsDocuments = true };
        TokenSource tokens = folder.Run(ranks, static _ => "cache", Prepare)[0].Training.Corpus;
        return (string.Concat(tokens.Read(new(0, (int)tokens.Length)).Select(model.Tokenizer.TextOf)), tokens.SourceNames);

        PreparedSequences Prepare(CorpusOptions options) => PreparedSequences.Prepare(
            model, data, new() { Corpus = options with { MayDivide = false, MaxSmallBytes = 400 }, Rules = DataRuleSet.Latest });
    }
}
