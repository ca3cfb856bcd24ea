using System.Buffers;
using System.Text;
using Skein.Core.Files;
using Skein.Preprocessing.Video;

namespace Skein.Preprocessing.Csv;

/// <summary>Reads a text file in blocks of whole records. A block depends only on its offset, so it can be read again alone.</summary>
/// <remarks>
/// Blocks end with the last record before a multiple of 256 KiB, so readers that start at different records soon have the same blocks.
/// </remarks>
internal sealed class TextBlocks : IDisposable
{
    /// <summary>The limit for one row, and so for one cell, in bytes.</summary>
    public const int MaxRowBytes = 8 << 20;

    // The masks that hide quotes from Sep: one that is part of a value, and one that opens a field that never closes.
    internal const char LiteralQuote = '\0', UnclosedQuote = '\u0001';

    private const int BlockBytes = 256 << 10, LeadBytes = 32 << 10;
    private readonly Stream stream;
    private readonly string name;
    private readonly EncodedText encoded;
    private readonly List<(int At, char Mask)> masks = [];
    private byte[] buffer = ArrayPool<byte>.Shared.Rent(BlockBytes);
    private int filled, length;

    /// <summary>Takes ownership of <paramref name="stream"/>, which may be compressed with gzip.</summary>
    internal TextBlocks(Stream stream, string name, TextDecoding decoding)
    {
        encoded = TextInput.Open(stream, name, decoding);
        this.stream = encoded.OpenBytes();
        this.name = name;
    }

    /// <summary>Whether <see cref="Seek"/> is supported.</summary>
    public bool CanSeek => stream.CanSeek;

    /// <summary>The current block's offset in the file, after any byte order mark.</summary>
    public long Offset { get; private set; }

    /// <summary>The number of the current block's first line.</summary>
    public long Line { get; private set; } = 1;

    /// <summary>The current block, whose encoding extends ASCII.</summary>
    public ReadOnlyMemory<byte> Bytes => buffer.AsMemory(0, length);

    /// <summary>The number of the first line after the current block.</summary>
    internal long NextLine { get; private set; } = 1;

    /// <summary>The number of the current block's last line.</summary>
    internal long LastLine => NextLine - (Bytes.Span is [.., (byte)'\n' or (byte)'\r'] ? 1 : 0);

    internal long NextOffset => Offset + length;

    /// <summary>The file's quoting; null for <see cref="QuoteStyle.Default"/>.</summary>
    internal CsvDialect? Dialect { get; set; }

    /// <summary>The current block's quoting. Another quote character has changed places with the double quote in its bytes.</summary>
    internal QuoteStyle Style { get; private set; } = QuoteStyle.Default;

    internal bool HasMasks => masks.Count > 0 || Style.Quote == QuoteStyle.NoQuote;

    internal bool HasUnclosedQuote => masks.Exists(static mask => mask.Mask == UnclosedQuote);

    /// <summary>Whether the current block ends the file.</summary>
    internal bool IsLast { get; private set; }

    /// <summary>Continues at a block whose <see cref="Offset"/> and <see cref="Line"/> were recorded earlier.</summary>
    public void Seek(long offset, long line) =>
        (stream.Position, Offset, Line, NextLine, filled, length) = (encoded.MarkBytes + offset, offset, line, line, 0, 0);

    /// <summary>Reads the next block. With a CSV <paramref name="separator"/>, line breaks inside quotes do not end a record.</summary>
    /// <exception cref="InvalidDataException">A row is above the limit, or the file is damaged or not text.</exception>
    public bool MoveNext(char? separator = null)
    {
        Line = NextLine;
        Offset += length;
        buffer.AsSpan(length..filled).CopyTo(buffer);
        filled -= length;
        long position = encoded.MarkBytes + Offset;
        for (int end = BlockBytes - (int)(position % BlockBytes); end < MaxRowBytes + BlockBytes; end += BlockBytes)
        {
            int size = Math.Min(end, MaxRowBytes);
            if (size < filled) continue;
            Fill(size);
            length = Cut(separator, IsLast = filled < size);
            if (length == 0 && filled == size) continue;
            ApplyMasks();
            NextLine += EncodedText.CountLines(buffer.AsSpan(0, length));
            return length > 0;
        }

        throw new InvalidDataException(
            $"{name}, line {Line} is longer than the limit of {MaxRowBytes} bytes for a row; look for an unclosed quote or a wrong file"
            + (separator is null ? "" : ", or pass --quote none if quotes are ordinary text"));
    }

    /// <summary>Decodes the current block, and returns the number of characters.</summary>
    /// <exception cref="InvalidDataException">The block has a byte that is invalid in the file's encoding.</exception>
    public int Decode(Span<char> text) => encoded.Decode(Bytes.Span, text, () => Line);

    /// <summary>Returns the current block as valid UTF-8.</summary>
    /// <inheritdoc cref="Decode" path="/exception"/>
    internal ReadOnlyMemory<byte> ToUtf8()
    {
        if (encoded.IsUtf8 && System.Text.Unicode.Utf8.IsValid(Bytes.Span)) return Bytes;
        var text = new char[length];
        return Encoding.UTF8.GetBytes(text, 0, Decode(text));
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        stream.Dispose();
        if (buffer.Length > 0) ArrayPool<byte>.Shared.Return(buffer);
        buffer = [];
    }

    /// <summary>The start of the file, for detecting its layout before the first block is read.</summary>
    internal ReadOnlySpan<byte> Peek()
    {
        Fill(BlockBytes - encoded.MarkBytes);
        return buffer.AsSpan(0, filled);
    }

    /// <summary>
    /// Continues a little before the block that holds a byte. That may be inside quotes, so the blocks that follow are a guess until
    /// their offset is known to end another block.
    /// </summary>
    internal void SeekBefore(long position) => Seek(Math.Max(0, position - (position % BlockBytes) - LeadBytes), 1);

    /// <summary>Returns the line of a byte of the file, or null if it comes after the current block.</summary>
    internal long? LineAt(long position)
    {
        long index = Math.Max(0, position - encoded.MarkBytes - Offset);
        return index < length ? Line + EncodedText.CountLines(buffer.AsSpan(0, (int)index)) : null;
    }

    private void Fill(int size)
    {
        CsvReader.Grow(ref buffer, size, filled);
        int before = filled;
        filled += stream.ReadAtLeast(buffer.AsSpan(filled..size), size - filled, throwOnEndOfStream: false);
        if (buffer.AsSpan(before..filled).IndexOf((byte)0) is not (>= 0 and var zero)) return;
        throw encoded.RefuseZero(Line + EncodedText.CountLines(buffer.AsSpan(0, before + zero)), ClipNames.AdviseOn(name));
    }

    // Returns the end of the last complete record. Sep toggles quoting at every quote, so those inside values (5" nail) are masked.
    private int Cut(char? separator, bool isLast)
    {
        masks.Clear();
        ReadOnlySpan<byte> text = buffer.AsSpan(0, filled);
        if (!isLast) text = text[..(text[..^(text[^1] == '\r' ? 1 : 0)].LastIndexOfAny("\r\n"u8) + 1)];
        if (separator is null) return text.Length;
        Style = Dialect?.ChooseStyle(text) ?? QuoteStyle.Default;
        QuoteStyle style = Style;
        if (style.Quote == QuoteStyle.NoQuote) return text.Length;
        for (int at = 0, end = 0; at < text.Length && text[at..].IndexOf((byte)style.Quote) is >= 0 and var gap;)
        {
            if (text.Slice(at, gap).LastIndexOfAny("\r\n"u8) is >= 0 and var lineEnd) end = at + lineEnd + 1;
            int open = at + gap, known = masks.Count;
            bool opens = QuoteStyle.StartsField(text, open, separator.Value);
            bool closes = false;
            int close = opens ? style.FindClose(text, open, separator.Value, masks, out closes) : open;
            if (close < 0 && !isLast) return end;
            at = (closes ? close : open) + 1;
            if (closes) continue;
            masks.RemoveRange(known, masks.Count - known);
            masks.Add((open, close < 0 || text[open..close].ContainsAny("\r\n"u8) ? UnclosedQuote : LiteralQuote));
        }

        return text.Length;
    }

    private void ApplyMasks()
    {
        if (Style.Quote != '"')
        {
            // The text has no zero byte, so that can stand in during the exchange.
            Span<byte> block = buffer.AsSpan(0, length);
            block.Replace((byte)'"', (byte)LiteralQuote);
            if (Style.Quote == QuoteStyle.NoQuote) return;
            block.Replace((byte)Style.Quote, (byte)'"');
            block.Replace((byte)LiteralQuote, (byte)Style.Quote);
        }

        masks.RemoveAll(mask => mask.At >= length);
        foreach ((int at, char mask) in masks) buffer[at] = (byte)mask;
    }
}
