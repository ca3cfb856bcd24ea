using System.Buffers;
using System.Text;
using Skein.Core.Files;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Language.Corpus;

/// <summary>Where a text may be cut for its tokenizer.</summary>
internal enum TextCuts
{
    Nowhere,

    /// <summary>Between a word and the whitespace after it, which no token of GPT-2 spans.</summary>
    AfterWords,

    /// <summary>After words too, but between any two characters of a long stretch without whitespace.</summary>
    Anywhere,
}

/// <summary>A part of a text, and the index of its file.</summary>
internal readonly record struct TextPiece(string Text, int File, bool StartsFile);

/// <summary>
/// Reads a text file in pieces whose ends depend on its content alone, so that ranks can divide it anywhere. The file is a row of equal
/// cells, and a piece ends at the first suitable place in each. It may be compressed with gzip, Zstandard or bzip2.
/// </summary>
/// <param name="file">The file.</param>
/// <param name="index">Its index in the corpus.</param>
/// <param name="cuts">The suitable places.</param>
/// <param name="decoding">The encoding of a file without a byte order mark.</param>
internal sealed class TextPieces(DataFile file, int index, TextCuts cuts, TextDecoding decoding)
{
    // A piece and its tokens stay below the large object heap, and Hugging Face's tokenizers are fastest on short inputs.
    private const int CellBytes = 16 << 10;

    // The character before a cut lies within the cut's cell.
    private const int LongestCharacter = 4;

    /// <summary>Cuts a text in memory into pieces of at most a length: before a space, if the piece has one.</summary>
    public static IEnumerable<ReadOnlyMemory<char>> Cut(string text, int longest)
    {
        for (ReadOnlyMemory<char> rest = text.AsMemory(); !rest.IsEmpty;)
        {
            int length = MeasureStart(rest.Span, longest);
            int space = rest.Span[..length].LastIndexOf(' ');
            if (length < rest.Length && space > 0) length = space;
            yield return rest[..length];
            rest = rest[length..];
        }
    }

    /// <summary>Returns the length of a text's start, which is at most <paramref name="longest"/> and cuts no surrogate pair.</summary>
    public static int MeasureStart(ReadOnlySpan<char> text, int longest)
    {
        if (text.Length <= longest) return text.Length;
        return char.IsLowSurrogate(text[longest]) ? longest - 1 : longest;
    }

    /// <summary>
    /// Returns the pieces of the cells that start in a range of the file's bytes. A file that is compressed or not in UTF-8 cannot be
    /// entered in the middle, so all of its pieces belong to its first byte.
    /// </summary>
    /// <exception cref="InvalidDataException">The file is binary, damaged or in another encoding.</exception>
    public IEnumerable<TextPiece> Read(long from, long to)
    {
        long firstCell = (from + CellBytes - 1) / CellBytes;
        long endCell = (to + CellBytes - 1) / CellBytes;
        if (firstCell == endCell) yield break;
        EncodedText text = Open();
        using Stream stream = text.IsUtf8 ? text.OpenBytes() : text.OpenUtf8();
        if (stream.CanSeek) stream.Position = Math.Max(text.MarkBytes, firstCell * CellBytes);
        else if (firstCell > 0) yield break;
        else endCell = long.MaxValue;

        var buffer = new byte[CellBytes];
        var pending = new ArrayBufferWriter<byte>();
        long? start = firstCell == 0 ? 0 : null;
        for (long cell = firstCell; start is not null || cell < endCell; cell++)
        {
            int size = cell == 0 ? CellBytes - text.MarkBytes : CellBytes;
            int length = stream.ReadAtLeast(buffer.AsSpan(0, size), size, throwOnEndOfStream: false);
            if (cell == 0) CheckZeros(buffer.AsSpan(0, length), isWholeFile: length < size);
            int cut = cell == 0 ? -1 : FindCut(buffer.AsSpan(0, length));
            if (start is not null) pending.Write(buffer.AsSpan(0, cut < 0 ? length : cut));
            if (cut >= 0)
            {
                if (start is not null) yield return Decode(text, pending.WrittenSpan, start.Value);
                if (cell >= endCell) yield break;
                start = (cell * CellBytes) + cut;
                pending.ResetWrittenCount();
                pending.Write(buffer.AsSpan(cut..length));
            }

            if (length < size) break;
        }

        if (start is not null) yield return Decode(text, pending.WrittenSpan, start.Value);
    }

    private static int FindEndOfWord(ReadOnlySpan<byte> cell, ReadOnlySpan<byte> whitespace)
    {
        for (int at = LongestCharacter; at < cell.Length; at++)
        {
            if (!whitespace.Contains(cell[at])) continue;
            Rune.DecodeLastFromUtf8(cell[..at], out Rune before, out _);
            if (!Rune.IsWhiteSpace(before)) return at;
        }

        return -1;
    }

    private int FindCut(ReadOnlySpan<byte> cell)
    {
        if (cuts == TextCuts.Nowhere) return -1;
        // Spaces come first, because some tokenizers join punctuation with the line break after it.
        int cut = FindEndOfWord(cell, " "u8);
        if (cut < 0) cut = FindEndOfWord(cell, "\n\r\t"u8);
        if (cut >= 0 || cuts == TextCuts.AfterWords || cell.Length < LongestCharacter) return cut;
        return Math.Max(0, cell[..LongestCharacter].IndexOfAnyExceptInRange((byte)0x80, (byte)0xBF));
    }

    private EncodedText Open()
    {
        Stream stream = file.Open();
        byte[] head = ChunkStream.Peek(ref stream);
        if (head is [(byte)'P', (byte)'K', 3, 4])
        {
            stream.Dispose();
            throw new InvalidDataException($"the text {file.Name} is compressed as a zip archive: extract it, or use gzip");
        }

        if (!DecompressedStream.Recognizes(head)) return TextInput.Open(stream, file.Name, decoding);
        stream.Dispose();
        return TextInput.Open(DecompressedStream.Wrap(file, head).Open(), file.Name, decoding);
    }

    // UTF-16 without a mark can be valid UTF-8, in which half of its bytes are zeros or, as in Cyrillic and Thai, other control characters.
    // A few stray zeros are not a reason to refuse a text.
    private void CheckZeros(ReadOnlySpan<byte> firstCell, bool isWholeFile)
    {
        if (!firstCell.Contains((byte)0)) return;
        int controls = 0;
        foreach (byte next in firstCell) controls += next is < (byte)'\t' or (> (byte)'\r' and < 0x1B) ? 1 : 0;
        if (controls <= (isWholeFile ? firstCell.Length / 100 : CellBytes / 20)) return;
        throw new InvalidDataException($"the text {file.Name} is not UTF-8: it starts with many zero bytes; {decoding.AdviseOnZeros()}");
    }

    private TextPiece Decode(EncodedText text, ReadOnlySpan<byte> bytes, long start)
    {
        // Transcoding has checked the other encodings.
        if (!text.IsUtf8) return new(Encoding.UTF8.GetString(bytes), index, StartsFile: start == 0);
        char[] characters = ArrayPool<char>.Shared.Rent(bytes.Length);
        var piece = new string(characters, 0, text.Decode(bytes, characters, () => FindLine(start - text.MarkBytes)));
        ArrayPool<char>.Shared.Return(characters);
        return new(piece, index, StartsFile: start == 0);
    }

    private long FindLine(long position)
    {
        using Stream stream = Open().OpenBytes();
        var buffer = new byte[CellBytes];
        long line = 1;
        for (long rest = position; rest > 0; rest -= CellBytes)
        {
            int length = (int)Math.Min(rest, stream.ReadAtLeast(buffer, CellBytes, throwOnEndOfStream: false));
            line += buffer.AsSpan(0, length).Count((byte)'\n');
        }

        return line;
    }
}
