using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Language.Splitting;

/// <summary>A document or a part of one, which is the sample by which plain text is split and audited.</summary>
/// <param name="Range">Its tokens.</param>
/// <param name="Hash">The hash that its copies share.</param>
internal readonly record struct Passage(TokenRange Range, ulong Hash)
{
    public static SampleKeys CollectKeys(string name, Passage[] passages) =>
        new(name, new short[passages.Length], Array.ConvertAll(passages, static passage => passage.Hash), new ulong[passages.Length]);
}

/// <summary>
/// A tokenized corpus of documents: text files, or the rows of a table. A long one is known only by the passages that were recorded with
/// its tokens, and no rank reads the records of all.
/// </summary>
internal sealed class PlainText
{
    /// <summary>The number of characters, without whitespace, after which a document is cut.</summary>
    public const int LongestPassage = 8192;

    // Up to so many times the scored tokens, every rank reads the whole text, which takes a fraction of a second.
    private const int ShortTextFactor = 8;

    private PlainText(string name, TokenCorpus corpus, ReadingGroup ranks, ShortText? whole)
    {
        Name = name;
        Corpus = corpus;
        Ranks = ranks;
        Whole = whole;
    }

    public string Name { get; }

    public TokenCorpus Corpus { get; }

    public ReadingGroup Ranks { get; }

    /// <summary>The lines and passages of a short corpus; null for a long one.</summary>
    public ShortText? Whole { get; }

    /// <summary>Reads a short corpus on every rank, and nothing of a long one. Collective.</summary>
    public static PlainText Open(string name, TokenCorpus corpus, TokenSpelling spelling, CorpusOptions options)
    {
        if (corpus.Length > (long)ShortTextFactor * options.MaxScoredTokens) return new(name, corpus, options.Group, whole: null);
        long[] own = [.. corpus.ReadShare(hasLabels: false).Where(static one => one.Record.Tag == 1).Select(static one => one.Start)];
        long[] starts = [.. options.Group.Concat(own), corpus.Length];
        corpus.Hold([(0, corpus.Length)]);
        TokenRange[] documents = [.. starts.Zip(starts.Skip(1), static (start, end) => new TokenRange(start, (int)(end - start)))];
        return new(name, corpus, options.Group, new(corpus, documents, spelling));
    }

    /// <summary>Returns whether any document was recorded as several passages. Collective.</summary>
    public bool HasCutDocuments() => Ranks.Total(Corpus.ReadShare(hasLabels: false).LongCount(static one => one.Record.Tag == 0)) > 0;

    /// <summary>Returns this rank's share of the recorded passages.</summary>
    public IEnumerable<Passage> ReadShare() =>
        Corpus.ReadShare(hasLabels: false).Select(static one => new Passage(new(one.Start, one.Record.Length), one.Record.RowHash));
}
