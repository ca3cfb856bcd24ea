using System.Buffers;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using Skein.Core.Numerics;

namespace Skein.Workloads.Language.Corpus;

/// <summary>
/// The pieces of text from which the next segment is made. Their digest names the segment, so it outlasts an interruption and a change of
/// other files. The text also chooses where segments end (Muthitacharoen, Chen and Mazières 2001), so ranks whose shares have moved soon
/// find the same ends again.
/// </summary>
/// <remarks>
/// A segment has up to 16 MiB of text. The segments of plain text and of pretraining's documents survive an upgrade of Skein. An edit
/// repeats all of them if it changes a classifier's split, or if pretraining learns another tokenizer from the corpus. Passing the earlier
/// tokenizer as <c>--tokenizer</c> avoids the latter.
/// </remarks>
/// <param name="identity">A text that changes with everything else that shapes the segment.</param>
/// <param name="maxBytes">The size at which a segment must end.</param>
/// <param name="minPieceBytes">The size that a shorter piece counts as, which bounds the number of pieces.</param>
internal sealed class SegmentText(string identity, int maxBytes, int minPieceBytes)
{
    // With room for the last piece, so that the buffer need not double.
    private readonly ArrayBufferWriter<byte> text = new(maxBytes + (maxBytes / 8));
    private readonly List<Piece> pieces = [];
    private long weight;

    public int Count => pieces.Count;

    /// <summary>Whether the latest piece is the last of its segment.</summary>
    public bool IsComplete
    {
        get
        {
            if (weight < maxBytes / 4) return false;
            if (weight >= maxBytes) return true;

            // Between the two limits, each byte has the same chance of ending the segment.
            ReadOnlySpan<byte> piece = text.WrittenSpan[pieces[^1].Start..];
            ulong draw = SplitMix64.Hash(Crc32C.Of(piece)) % (ulong)(maxBytes / 2);
            return draw < (ulong)Math.Max(piece.Length, minPieceBytes);
        }
    }

    public void Add(string piece, PiecePlace place)
    {
        int start = text.WrittenCount;
        int length = (int)Encoding.UTF8.GetBytes(piece, text);
        pieces.Add(new(start, length, place));
        weight += Math.Max(length, minPieceBytes);
    }

    public string ReadPiece(int index) => Encoding.UTF8.GetString(text.WrittenSpan.Slice(pieces[index].Start, pieces[index].Length));

    public PiecePlace PlaceOf(int index) => pieces[index].Place;

    public Guid ComputeDigest()
    {
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        hash.AppendData(Encoding.UTF8.GetBytes($"{identity} {pieces.Count}\n"));
        hash.AppendData(MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(pieces)));
        hash.AppendData(text.WrittenSpan);
        return MemoryMarshal.Read<Guid>(hash.GetHashAndReset());
    }

    public void Clear()
    {
        text.ResetWrittenCount();
        pieces.Clear();
        weight = 0;
    }

    private readonly record struct Piece(int Start, int Length, PiecePlace Place);
}
