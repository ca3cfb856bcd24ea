using System.IO.Compression;
using System.Text;
using Skein.Core;

namespace Skein.Data.Csv;

/// <summary>Removes compression and wide encodings from a text file, leaving bytes in which ASCII characters are single bytes.</summary>
internal static class TextInput
{
    private const int MaxRatio = 500, FreeBytes = 256 << 20;

    // GZipStream ends silently when its input is truncated. This text, appended as a last gzip member, only appears after complete ones.
    private static readonly byte[] EndMark = "\0end of gzip input\0"u8.ToArray();

    public static Stream Open(Stream stream, string name, string? encodingName)
    {
        ReadOnlySpan<byte> head = Peek(ref stream);
        if (head is [0x1F, 0x8B, ..])
        {
            stream = new ChunkStream(Decompress(stream, name), stream);
            head = Peek(ref stream);
        }

        if (NameOtherCompression(head) is { } format)
        {
            stream.Dispose();
            throw new InvalidDataException($"{name} is compressed with {format}; decompress it, or use gzip");
        }

        Encoding? encoding = encodingName is not null ? Named(encodingName) : head switch
        {
            [0xFF, 0xFE, 0, 0, ..] => Encoding.UTF32,
            [0xFF, 0xFE, ..] or [> 0, 0, > 0, 0, ..] => Encoding.Unicode,
            [0xFE, 0xFF, ..] or [0, > 0, 0, > 0, ..] => Encoding.BigEndianUnicode,
            _ => null,
        };
        return encoding is null ? stream : Encoding.CreateTranscodingStream(stream, encoding, Encoding.UTF8);
    }

    /// <summary>Returns whether the first four bytes are those of a compressed file, which <see cref="Open"/> expands or refuses.</summary>
    public static bool IsCompressed(ReadOnlySpan<byte> head) => head is [0x1F, 0x8B, ..] || NameOtherCompression(head) is not null;

    public static bool IsBzip2(ReadOnlySpan<byte> head) => head is [0x42, 0x5A, 0x68, >= 0x31 and <= 0x39, ..];

    // pzstd starts with a skippable frame.
    public static bool IsZstandard(ReadOnlySpan<byte> head) =>
        head is [0x28, 0xB5, 0x2F, 0xFD, ..] or [>= 0x50 and <= 0x5F, 0x2A, 0x4D, 0x18, ..];

    /// <exception cref="InvalidDataException">So few compressed bytes have given more content than real data does.</exception>
    public static void CheckExpansion(string name, long compressed, long expanded)
    {
        if (expanded <= FreeBytes || expanded <= MaxRatio * compressed) return;
        throw new InvalidDataException($"{name} expands over {MaxRatio} times, which is the limit; decompress it if it is a table");
    }

    private static string? NameOtherCompression(ReadOnlySpan<byte> head)
    {
        if (IsBzip2(head)) return "bzip2";
        if (IsZstandard(head)) return "Zstandard";
        return head is [0xFD, 0x37, 0x7A, 0x58, ..] ? "xz" : null;
    }

    private static Encoding Named(string name) =>
        TextBlocks.FindEncoding(name) ?? throw new ArgumentException($"'{name}' is not the name of an encoding");

    private static byte[] Peek(ref Stream stream)
    {
        var head = new byte[4];
        Array.Resize(ref head, stream.ReadAtLeast(head, head.Length, throwOnEndOfStream: false));
        if (stream.CanSeek) stream.Position -= head.Length;
        else stream = new ChunkStream(Chunks(stream).Prepend(head), stream);
        return head;
    }

    private static IEnumerable<ReadOnlyMemory<byte>> Chunks(Stream stream)
    {
        var buffer = new byte[64 << 10];
        for (int count; (count = stream.Read(buffer)) > 0;) yield return buffer.AsMemory(0, count);
    }

    private static IEnumerable<ReadOnlyMemory<byte>> Decompress(Stream stream, string name)
    {
        using var mark = new MemoryStream();
        using (var member = new GZipStream(mark, CompressionLevel.Optimal)) member.Write(EndMark);
        using var input = new ChunkStream(Chunks(stream).Append(mark.ToArray()), stream);
        using var gzip = new GZipStream(input, CompressionMode.Decompress);
        var buffer = new byte[64 << 10];
        int held = 0;
        for (long total = 0; ;)
        {
            try
            {
                held += gzip.ReadAtLeast(buffer.AsSpan(held), buffer.Length - held, throwOnEndOfStream: false);
            }
            catch (InvalidDataException)
            {
                held = 0;
            }

            if (held < buffer.Length && !buffer.AsSpan(0, held).EndsWith(EndMark))
            {
                throw new InvalidDataException($"{name} is a truncated or damaged gzip file; copy or compress it again");
            }

            total += held;
            CheckExpansion(name, input.Position, total);
            yield return buffer.AsMemory(0, held - EndMark.Length);
            if (held < buffer.Length) yield break;
            buffer.AsSpan(held - EndMark.Length).CopyTo(buffer);
            held = EndMark.Length;
        }
    }

    private sealed class ChunkStream(IEnumerable<ReadOnlyMemory<byte>> source, Stream owned) : ReadOnlyStream
    {
        private readonly IEnumerator<ReadOnlyMemory<byte>> chunks = source.GetEnumerator();
        private ReadOnlyMemory<byte> rest;
        private long position;

        public override long Position { get => position; set => throw new NotSupportedException(); }

        public override int Read(Span<byte> buffer)
        {
            for (; rest.IsEmpty; rest = chunks.Current)
            {
                if (!chunks.MoveNext()) return 0;
            }

            int count = Math.Min(buffer.Length, rest.Length);
            rest.Span[..count].CopyTo(buffer);
            rest = rest[count..];
            position += count;
            return count;
        }

        protected override void Dispose(bool disposing)
        {
            chunks.Dispose();
            owned.Dispose();
            base.Dispose(disposing);
        }
    }
}
