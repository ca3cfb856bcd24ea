using System.Text;

namespace Skein.Core.Files;

/// <summary>
/// The one place where the bytes of a user's file become text. They are UTF-8, or what the byte order mark or else <c>--encoding</c> says.
/// Nothing is guessed, and an invalid byte is an error that names its line.
/// </summary>
internal sealed class EncodedText
{
    // The transcoder decodes this many bytes at once, so an invalid byte lies in the latest chunk.
    private const int ChunkBytes = 4 << 10;

    private static readonly UTF8Encoding Utf8 = new(encoderShouldEmitUTF8Identifier: true, throwOnInvalidBytes: true);

    // All throw for invalid bytes, unlike those that StreamReader chooses by the mark. That of UTF-32 starts with that of UTF-16.
    private static readonly Encoding[] Marked =
    [
        Utf8, new UTF32Encoding(false, true, true), new UTF32Encoding(true, true, true), new UnicodeEncoding(false, true, true),
        new UnicodeEncoding(true, true, true),
    ];

    private readonly Stream stream;
    private readonly string name;
    private readonly TextDecoding decoding;
    private readonly Encoding encoding;
    private readonly bool hasMark;

    /// <summary>Reads past the mark. The caller opens one of the streams below, which then owns <paramref name="stream"/>.</summary>
    /// <param name="stream">The file's content, without compression.</param>
    /// <param name="name">The file's name in messages.</param>
    /// <param name="decoding">The user's choice.</param>
    /// <exception cref="ArgumentException">No encoding has the chosen name.</exception>
    public EncodedText(Stream stream, string name, TextDecoding decoding)
    {
        Encoding? marked = FindMarked(ChunkStream.Peek(ref stream));
        if (marked is not null) stream.ReadExactly(new byte[marked.Preamble.Length]);
        this.stream = stream;
        this.name = name;
        this.decoding = decoding;
        hasMark = marked is not null;
        MarkBytes = marked is UTF8Encoding ? marked.Preamble.Length : 0;
        encoding = marked ?? (decoding.Name is null ? Utf8 : TextDecoding.FindEncoding(decoding.Name))
            ?? throw new ArgumentException(TextDecoding.DescribeUnknown(decoding.Name!));
    }

    /// <summary>The position at which the text starts in a stream that can seek.</summary>
    public int MarkBytes { get; }

    public bool IsUtf8 => encoding is UTF8Encoding;

    /// <summary>Whether a reader can find the lines and fields in the stored bytes, from any position.</summary>
    private bool ExtendsAscii => IsUtf8 || (encoding.IsSingleByte && encoding.GetString("\n\",;|\\"u8) == "\n\",;|\\");

    private string Label => encoding.WebName.StartsWith("utf", StringComparison.Ordinal)
        ? encoding.WebName.ToUpperInvariant()
        : encoding.WebName;

    /// <summary>Returns the text of a whole file to which no option applies.</summary>
    /// <exception cref="InvalidDataException">The content is not such a text; the message names the line.</exception>
    public static string ReadAll(byte[] content, string name) => Utf8.GetString(ReadAllAsUtf8(content, name));

    /// <summary>Returns the text of a whole file to which no option applies, in UTF-8 without a mark.</summary>
    /// <inheritdoc cref="ReadAll" path="/exception"/>
    public static byte[] ReadAllAsUtf8(byte[] content, string name)
    {
        var text = new EncodedText(new MemoryStream(content), name, TextDecoding.WithoutOption);
        using Stream utf8 = text.OpenUtf8();
        using var copy = new MemoryStream(content.Length);
        utf8.CopyTo(copy);
        byte[] bytes = copy.ToArray();
        int zero = bytes.AsSpan().IndexOf((byte)0);
        return zero < 0 ? bytes : throw text.RefuseZero(1 + CountLines(bytes.AsSpan(0, zero)));
    }

    /// <summary>Returns a text that only serves to recognize a file's format, since invalid bytes are replaced in it.</summary>
    public static string Preview(ReadOnlySpan<byte> start)
    {
        Encoding? marked = FindMarked(start);
        return DecodeLoosely(marked ?? Utf8, start[(marked?.Preamble.Length ?? 0)..]);
    }

    /// <summary>Counts the line breaks of any system.</summary>
    public static int CountLines(ReadOnlySpan<byte> text) =>
        text.Count((byte)'\n') + (text.Contains((byte)'\r') ? text.Count((byte)'\r') - text.Count("\r\n"u8) : 0);

    /// <summary>Opens the text as valid UTF-8. The stream cannot seek.</summary>
    public Stream OpenUtf8() => new ChunkStream(Transcode(), stream);

    /// <summary>Opens bytes in which ASCII is unchanged, to be cut and passed to <see cref="Decode"/>. They can seek if possible.</summary>
    public Stream OpenBytes() => ExtendsAscii ? stream : OpenUtf8();

    /// <summary>Decodes whole characters of <see cref="OpenBytes"/>, and returns their number.</summary>
    /// <param name="bytes">The bytes.</param>
    /// <param name="text">Has at least their length.</param>
    /// <param name="findLine">Returns the line on which they start.</param>
    /// <exception cref="InvalidDataException">A byte is invalid.</exception>
    public int Decode(ReadOnlySpan<byte> bytes, Span<char> text, Func<long> findLine)
    {
        try
        {
            return (ExtendsAscii ? encoding : Utf8).GetChars(bytes, text);
        }
        catch (DecoderFallbackException error)
        {
            throw Refuse(error, bytes, findLine());
        }
    }

    /// <summary>Creates the error for a zero byte, which no text has.</summary>
    /// <param name="line">The line.</param>
    /// <param name="otherAdvice">Follows the finding.</param>
    public InvalidDataException RefuseZero(long line, string otherAdvice = "")
    {
        // In UTF-16, the first line break has a zero byte.
        bool mayBeWide = !hasMark && line <= 2 && otherAdvice == "";
        string advice = mayBeWide ? $"; {decoding.AdviseOnZeros()}" : otherAdvice;
        return new($"{name}, line {line} has a zero byte: the file is damaged or not text{advice}");
    }

    private static Encoding? FindMarked(ReadOnlySpan<byte> start)
    {
        foreach (Encoding candidate in Marked)
        {
            if (start.StartsWith(candidate.Preamble)) return candidate;
        }

        return null;
    }

    private static string DecodeLoosely(Encoding strict, ReadOnlySpan<byte> bytes)
    {
        var loose = (Encoding)strict.Clone();
        loose.DecoderFallback = DecoderFallback.ReplacementFallback;
        return loose.GetString(bytes);
    }

    private IEnumerable<ReadOnlyMemory<byte>> Transcode()
    {
        ReadOnlyMemory<byte> latest = default;
        using var source = new ChunkStream(ChunkStream.Split(stream, ChunkBytes).Select(chunk => latest = chunk), stream);
        using Stream utf8 = Encoding.CreateTranscodingStream(source, encoding, Utf8);
        var buffer = new byte[ChunkBytes];
        for (long line = 1; ;)
        {
            int count;
            try
            {
                count = utf8.Read(buffer);
            }
            catch (DecoderFallbackException error)
            {
                throw Refuse(error, latest.Span, line);
            }

            if (count == 0) yield break;
            line += buffer.AsSpan(0, count).Count((byte)'\n');
            yield return buffer.AsMemory(0, count);
        }
    }

    private InvalidDataException Refuse(DecoderFallbackException error, ReadOnlySpan<byte> bytes, long firstLine)
    {
        // The index is negative for a character that began in the previous chunk.
        string before = DecodeLoosely(encoding, bytes[..Math.Clamp(error.Index, 0, bytes.Length)]);
        long line = firstLine + CountLines(Encoding.UTF8.GetBytes(before));
        string finding = $"line {line} has the byte 0x{error.BytesUnknown![0]:X2}";
        string message = hasMark
            ? $"{name} is not {Label}, although its byte order mark says so: {finding}; correct that line, and save the file as UTF-8"
            : $"{name} is not {Label}: {finding}; {decoding.AdviseOnBytes()}";
        return new(message, error);
    }
}
