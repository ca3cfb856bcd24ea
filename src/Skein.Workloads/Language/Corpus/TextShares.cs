using Skein.Data.Tables;
using Skein.Data.Tables.Shares;

namespace Skein.Workloads.Language.Corpus;

/// <summary>Divides plain texts among the ranks by their bytes, and tokenizes each share once.</summary>
/// <param name="texts">The files, whose tokens follow each other.</param>
/// <param name="encoding">The value of <c>--encoding</c>, or null.</param>
/// <param name="cuts">Where the tokenizer allows a text to be cut.</param>
/// <param name="options">Has the ranks and the threads.</param>
internal sealed class TextShares(CorpusFiles texts, string? encoding, TextCuts cuts, CorpusOptions options)
{
    private const int PiecesPerThread = 16;

    private long lines;

    /// <summary>The first piece of the first file, on the rank that has tokenized it; otherwise empty.</summary>
    public string Opening { get; private set; } = "";

    /// <summary>Writes the tokens of this rank's share. Collective.</summary>
    /// <exception cref="InvalidDataException">A file is not a text, or the hosts' files differ.</exception>
    public void Tokenize(CorpusWriter writer, TextEncoding tokenizer)
    {
        var segmenter = new TextSegmenter(writer, tokenizer, options);
        Read(pieces => Array.ForEach(pieces, Add));
        options.Group.Together(segmenter.EndSegment);

        void Add(TextPiece piece)
        {
            PiecePlace place = piece switch
            {
                { StartsFile: false } => PiecePlace.WithinDocument,
                { File: 0 } => PiecePlace.StartOfCorpus,
                _ => PiecePlace.StartOfDocument,
            };
            if (place == PiecePlace.StartOfCorpus) Opening = piece.Text;
            segmenter.SetFile(texts.Files[piece.File].Name);
            segmenter.Add(piece.Text, place);
        }
    }

    /// <summary>Passes on this rank's share, a few pieces at a time. Collective.</summary>
    /// <inheritdoc cref="Tokenize" path="/exception"/>
    public void Read(Action<TextPiece[]> take)
    {
        ReadingGroup group = options.Group;
        DataCopies.Check(group, texts.Name, texts.Files);
        long from = texts.Bytes * group.Rank / group.Size;
        long to = texts.Bytes * (group.Rank + 1) / group.Size;
        group.Together(() =>
        {
            foreach (TextPiece[] pieces in Read(from, to).Chunk(PiecesPerThread * options.Threads))
            {
                take(pieces);
                lines += pieces.Sum(static piece => piece.Text.AsSpan().Count('\n'));
                options.Progress?.Invoke(lines);
            }
        });
    }

    private IEnumerable<TextPiece> Read(long from, long to)
    {
        List<ByteRange> own = [];
        long start = 0;
        foreach ((int index, DataFile file) in texts.Files.Index())
        {
            var range = new ByteRange(index, Math.Max(0, from - start), Math.Min(file.Length, to - start), file.Length);
            if (range.From < range.To) own.Add(range);
            start += file.Length;
        }

        IEnumerable<DataFile> files = own.ConvertAll(range => texts.Files[range.File]).DownloadAhead();
        return files.SelectMany((file, at) => new TextPieces(file, own[at].File, cuts, new(encoding)).Read(own[at].From, own[at].To));
    }
}
