using System.Buffers;
using System.Text;
using Skein.Data;
using Skein.Data.Csv;

namespace Skein.Workloads.Language;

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
/// cells, and a piece ends at the first suitable place in each. It is UTF-8, or UTF-16 or UTF-32 with a byte order mark, and may be
/// compressed with gzip, Zstandard or bzip2.
/// </summary>
/// <param name="file">The file.</param>
/// <param name="index">Its index in the corpus.</param>
/// <param name="cuts">The suitable places.</param>
internal sealed class TextPieces(DataFile file, int index, TextCuts cuts)
{
    // A piece and its tokens stay below the large object heap, and Hugging Face's tokenizers are fastest on short inputs.
    private const int CellBytes = 16 << 10;

    // The character before a cut lies within the cut's cell.
    private const int LongestCharacter = 4;

    private static readonly UTF8Encoding Utf8 = new(encoderShouldEmitUTF8Identifier: true, throwOnInvalidBytes: true);

    // All throw on invalid bytes. UTF-32 comes first, because its mark starts with that of UTF-16.
    private static readonly Encoding[] WideEncodings =
    [
        new UTF32Encoding(false, true, true), new UTF32Encoding(true, true, true), new UnicodeEncoding(false, true, true),
        new UnicodeEncoding(true, true, true),
    ];

    private Encoding? wide;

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
    /// Returns the pieces of the cells that start in a range of the file's bytes. A compressed or wide file cannot be entered in the
    /// middle, so all of its pieces belong to its first byte.
    /// </summary>
    /// <exception cref="InvalidDataException">The file is binary, damaged or in another encoding.</exception>
    public IEnumerable<TextPiece> Read(long from, long to)
    {
        long firstCell = (from + CellBytes - 1) / CellBytes;
        long endCell = (to + CellBytes - 1) / CellBytes;
        if (firstCell == endCell) yield break;
        using Stream stream = Open();
        if (stream.CanSeek) stream.Position = firstCell * CellBytes;
        else if (firstCell > 0) yield break;
        else endCell = long.MaxValue;

        var buffer = new byte[CellBytes];
        var pending = new ArrayBufferWriter<byte>();
        long? start = firstCell == 0 ? 0 : null;
        for (long cell = firstCell; start is not null || cell < endCell; cell++)
        {
            int length = Fill(stream, buffer);
            if (cell == 0) CheckZeros(buffer.AsSpan(0, length));
            int cut = cell == 0 ? -1 : FindCut(buffer.AsSpan(0, length));
            if (start is not null) pending.Write(buffer.AsSpan(0, cut < 0 ? length : cut));
            if (cut >= 0)
            {
                if (start is not null) yield return Decode(pending.WrittenSpan, start.Value);
                if (cell >= endCell) yield break;
                start = (cell * CellBytes) + cut;
                pending.ResetWrittenCount();
                pending.Write(buffer.AsSpan(cut..length));
            }

            if (length < CellBytes) break;
        }

        if (start is not null) yield return Decode(pending.WrittenSpan, start.Value);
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

    private Stream Open()
    {
        Stream stream = file.Open();
        var bytes = new byte[LongestCharacter];
        ReadOnlySpan<byte> head = bytes.AsSpan(0, stream.ReadAtLeast(bytes, bytes.Length, throwOnEndOfStream: false));
        if (head is [(byte)'P', (byte)'K', 3, 4])
        {
            stream.Dispose();
            throw new InvalidDataException($"the text {file.Name} is compressed as a zip archive: extract it, or use gzip");
        }

        if (DecompressedStream.Recognizes(head))
        {
            stream.Dispose();
            return TextInput.Open(DecompressedStream.Wrap(file, head).Open(), file.Name, null);
        }

        bool isCompressed = TextInput.IsCompressed(head);
        wide = Array.Find(WideEncodings, encoding => bytes.AsSpan().StartsWith(encoding.Preamble));
        stream.Position = wide?.Preamble.Length ?? 0;
        if (wide is not null) return Encoding.CreateTranscodingStream(stream, wide, Utf8);
        return isCompressed ? TextInput.Open(stream, file.Name, null) : stream;
    }

    private int Fill(Stream stream, byte[] buffer)
    {
        try
        {
            return stream.ReadAtLeast(buffer, buffer.Length, throwOnEndOfStream: false);
        }
        catch (DecoderFallbackException error)
        {
            throw new InvalidDataException(
                $"the text {file.Name} is truncated or damaged: it is not valid {wide!.WebName.ToUpperInvariant()}; save it as UTF-8",
                error);
        }
    }

    // UTF-16 and UTF-32 without a mark can be valid UTF-8. A few stray zeros are not a reason to refuse a text.
    private void CheckZeros(ReadOnlySpan<byte> firstCell)
    {
        int allowed = firstCell.Length < CellBytes ? firstCell.Length / 100 : CellBytes / 20;
        if (wide is not null || firstCell.Count((byte)0) <= allowed) return;
        throw new InvalidDataException($"the text {file.Name} is not UTF-8: it has many zero bytes, as UTF-16 does; save it as UTF-8");
    }

    private TextPiece Decode(ReadOnlySpan<byte> bytes, long start)
    {
        int mark = start == 0 && wide is null && bytes.StartsWith(Utf8.Preamble) ? Utf8.Preamble.Length : 0;
        try
        {
            return new(Utf8.GetString(bytes[mark..]), index, StartsFile: start == 0);
        }
        catch (DecoderFallbackException error)
        {
            long line = FindLine(start + mark + error.Index);
            throw new InvalidDataException(
                $"the text {file.Name} is not UTF-8: line {line} has the byte 0x{error.BytesUnknown![0]:X2}; save it as UTF-8", error);
        }
    }

    private long FindLine(long position)
    {
        using Stream stream = Open();
        var buffer = new byte[CellBytes];
        long line = 1;
        for (long rest = position; rest > 0; rest -= CellBytes)
        {
            int length = (int)Math.Min(rest, Fill(stream, buffer));
            line += buffer.AsSpan(0, length).Count((byte)'\n');
        }

        return line;
    }
}
