using Skein.Workloads.Language.Splitting;

namespace Skein.Workloads.Language.Corpus;

/// <summary>The place of a piece in a plain text, which decides the special tokens around it.</summary>
internal enum PiecePlace { WithinDocument, StartOfDocument, StartOfCorpus }

/// <summary>How plain text becomes tokens.</summary>
/// <param name="Identity">A text that changes with everything that shapes the tokens.</param>
/// <param name="Spelling">Hashes the tokens.</param>
/// <param name="Encode">Tokenizes a piece, on any thread. It is not called for the pieces of a cached segment.</param>
internal sealed record TextEncoding(string Identity, TokenSpelling Spelling, Func<string, PiecePlace, int[]> Encode);

/// <summary>
/// Groups the pieces of a plain text into segments, and tokenizes only those that no cache has. Their digests do not name the build, so
/// they outlast an upgrade too. It calls no other rank.
/// </summary>
internal sealed class TextSegmenter(CorpusWriter writer, TextEncoding encoding, CorpusOptions options)
{
    /// <summary>Raise this whenever the same text and tokenizer give other tokens, records or bytes in a segment.</summary>
    public const int FormatVersion = 2;

    // Bounds the tokens that wait for the writer.
    private const int PiecesPerThread = 32;

    // Bounds the number of pieces in a segment of very short documents.
    private const int MinPieceBytes = 64;

    private static readonly Version? LibraryVersion = typeof(Tokenizers.HuggingFace.Tokenizer.Tokenizer).Assembly.GetName().Version;

    private readonly SegmentText text = new($"{FormatVersion} {LibraryVersion} {encoding.Identity}", writer.MaxTextBytes, MinPieceBytes);

    /// <inheritdoc cref="CorpusWriter.SetFile"/>
    public void SetFile(string name)
    {
        if (writer.StartsSource(name)) EndSegment();
        writer.SetFile(name);
    }

    /// <summary>Appends a document, or a piece of one.</summary>
    public void Add(string piece, PiecePlace place)
    {
        text.Add(piece, place);
        if (text.IsComplete) EndSegment();
    }

    /// <summary>Stores the tokens of the pieces since the last segment, unless a cache has them.</summary>
    public void EndSegment()
    {
        if (text.Count == 0) return;
        Guid digest = text.ComputeDigest();
        if (!writer.TryReuse(digest)) Tokenize(digest);
        text.Clear();
    }

    private void Tokenize(Guid digest)
    {
        foreach (int[] batch in Enumerable.Range(0, text.Count).Chunk(PiecesPerThread * options.Threads))
        {
            int[][] encoded = options.Map(batch, piece => encoding.Encode(text.ReadPiece(piece), text.PlaceOf(piece)));
            foreach ((int piece, int[] tokens) in batch.Zip(encoded))
            {
                writer.AddText(tokens, startsDocument: text.PlaceOf(piece) != PiecePlace.WithinDocument, encoding.Spelling);
            }
        }

        writer.Flush(digest, summary: []);
    }
}
