using System.Buffers;
using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Workloads.Language.Splitting;

namespace Skein.Workloads.Language.Corpus;

/// <summary>Collects this rank's tokens, and stores them a segment at a time. It calls no other rank.</summary>
/// <param name="store">Receives the segments.</param>
/// <param name="width">The size of a value: 1 or 2 bytes without a sign, or 4.</param>
/// <param name="sources">The folders of the files. A segment has the tokens of only one.</param>
/// <param name="options">Has the rank and the size of a segment.</param>
internal sealed class CorpusWriter(SegmentStore store, int width, SourceFolders sources, CorpusOptions options)
{
    // With room for what exceeds a segment, so that the buffer need not double.
    private readonly ArrayBufferWriter<byte> content = new(options.SegmentBytes + (options.SegmentBytes / 8));
    private readonly List<TokenRecord> records = [];
    private int source;

    public List<Segment> Segments { get; } = [];

    /// <summary>The summary of each of the <see cref="Segments"/>.</summary>
    public List<byte[]> Summaries { get; } = [];

    /// <summary>The size of text at which a segment must end. Unless they are its bytes, its tokens take about half as much.</summary>
    public int MaxTextBytes => width == sizeof(byte) ? options.SegmentBytes : 2 * options.SegmentBytes;

    /// <summary>The segments of an earlier tokenization that some rank still has, by their digests.</summary>
    public required ILookup<Guid, CachedSegment> Surviving { get; init; }

    /// <summary>Returns the size of the values of plain text.</summary>
    public static int ChooseWidth(int vocabulary) => vocabulary switch
    {
        <= 1 << 8 => sizeof(byte),
        <= 1 << 16 => sizeof(ushort),
        _ => sizeof(int),
    };

    /// <summary>Returns whether a file is of another source than the tokens before it.</summary>
    public bool StartsSource(string file) => sources.Find(file) != source;

    /// <summary>Names the file of the rows or the pieces that follow.</summary>
    public void SetFile(string name) => source = sources.Find(name);

    /// <summary>Appends the cached segment of a text. Returns false if there is none.</summary>
    public bool TryReuse(Guid digest)
    {
        CachedSegment? cached = Surviving[digest].FirstOrDefault() ?? store.Find(digest);
        if (cached is null) return false;
        Segments.Add(cached.Segment with { Rank = options.Group.Rank, Number = Segments.Count, Source = source });
        Summaries.Add(cached.Summary);
        return true;
    }

    /// <summary>Appends a document of plain text, or the next piece of one, as passages.</summary>
    public void AddText(ReadOnlySpan<int> tokens, bool startsDocument, TokenSpelling spelling)
    {
        while (!tokens.IsEmpty)
        {
            Spelled passage = spelling.Read(tokens, PlainText.LongestPassage, stopsAtLineEnd: false);
            Write(tokens[..passage.Tokens]);
            records.Add(new(passage.Tokens, Tag: startsDocument ? 1 : 0, Checksum: 0, passage.Hash));
            tokens = tokens[passage.Tokens..];
            startsDocument = false;
        }
    }

    /// <summary>Appends a sequence to a corpus whose values have 4 bytes.</summary>
    public void AddSequence(ReadOnlySpan<int> tokens, int label, TokenRecord record)
    {
        Write(tokens);
        Write([label]);
        records.Add(record);
    }

    /// <summary>Forgets everything that has been written.</summary>
    public void Discard()
    {
        Segments.ForEach(store.Close);
        Segments.Clear();
        Summaries.Clear();
        content.ResetWrittenCount();
        records.Clear();
    }

    private void Write(ReadOnlySpan<int> values)
    {
        Span<byte> bytes = content.GetSpan(values.Length * width);
        if (width == sizeof(byte)) TensorPrimitives.ConvertTruncating(values, bytes);
        else if (width == sizeof(ushort)) TensorPrimitives.ConvertTruncating(values, MemoryMarshal.Cast<byte, ushort>(bytes));
        else MemoryMarshal.AsBytes(values).CopyTo(bytes);
        content.Advance(values.Length * width);
    }

    /// <summary>Stores what has been written since the last segment.</summary>
    /// <param name="digest">The <see cref="Segment.Digest"/>.</param>
    /// <param name="summary">The <see cref="CachedSegment.Summary"/>.</param>
    public void Flush(Guid digest, byte[] summary)
    {
        if (content.WrittenCount == 0) return;
        uint checksum = Crc32C.Of(content.WrittenSpan);
        var segment = new Segment(
            options.Group.Rank, Segments.Count, content.WrittenCount, records.Count, summary.Length, checksum, source, digest);
        content.Write(MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(records)));
        content.Write(summary);
        content.Write(MemoryMarshal.AsBytes<Segment>([segment]));
        content.Write(BitConverter.GetBytes(Crc32C.Of(content.WrittenSpan[segment.ValueBytes..])));
        store.Add(segment, content.WrittenMemory);
        Segments.Add(segment);
        Summaries.Add(summary);
        content.ResetWrittenCount();
        records.Clear();
    }
}
