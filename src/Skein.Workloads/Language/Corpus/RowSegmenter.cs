using System.Text.Json;

namespace Skein.Workloads.Language.Corpus;

/// <summary>How rows become sequences.</summary>
/// <param name="Identity">A text that changes with every setting that shapes the sequences or their summary.</param>
/// <param name="Describe">Returns a text that changes with everything in a row that does.</param>
/// <param name="Write">Tokenizes the rows of a segment that no cache has, and returns a serializable summary of them.</param>
/// <param name="Count">Takes the rows and the summary of every segment, cached or not.</param>
internal sealed record SequenceEncoding<TRow, TSummary>(
    string Identity, Func<TRow, string> Describe, Func<TRow[], TSummary> Write, Action<TRow[], TSummary> Count);

/// <summary>
/// Groups rows into segments, and tokenizes only those that no cache has. The sequences of a row stay in one segment, so that one rank
/// decides their side of the split. It calls no other rank.
/// </summary>
internal sealed class RowSegmenter<TRow, TSummary>(CorpusWriter writer, SequenceEncoding<TRow, TSummary> encoding, CorpusOptions options)
{
    // A chat template may add many tokens to a short row.
    private const int MinRowBytes = 256;

    // Parsers, templates and the texts of notices all shape these segments, so only the same build may reuse them.
    private readonly SegmentText text = new($"{CorpusCache.Build} {encoding.Identity}", options.SegmentBytes, MinRowBytes);
    private readonly List<TRow> rows = [];

    /// <inheritdoc cref="CorpusWriter.SetFile"/>
    public void SetFile(string name)
    {
        if (writer.StartsSource(name)) EndSegment();
        writer.SetFile(name);
    }

    public void Add(TRow row)
    {
        rows.Add(row);
        text.Add(encoding.Describe(row), PiecePlace.StartOfDocument);
        if (text.IsComplete) EndSegment();
    }

    /// <summary>Stores the sequences of the rows since the last segment, unless a cache has them.</summary>
    public void EndSegment()
    {
        if (rows.Count == 0) return;
        TRow[] all = [.. rows];
        Guid digest = text.ComputeDigest();
        TSummary summary = writer.TryReuse(digest) ? JsonSerializer.Deserialize<TSummary>(writer.Summaries[^1])! : Tokenize(all, digest);
        encoding.Count(all, summary);
        text.Clear();
        rows.Clear();
    }

    private TSummary Tokenize(TRow[] all, Guid digest)
    {
        options.Tokenizing?.Invoke(all.Length);
        TSummary summary = encoding.Write(all);
        writer.Flush(digest, JsonSerializer.SerializeToUtf8Bytes(summary));
        return summary;
    }
}
