using System.IO.Compression;
using Skein.Core.Files;

namespace Skein.Preprocessing.Csv;

/// <summary>Opens a text file that may be compressed with gzip.</summary>
internal static class TextInput
{
    private const int MaxRatio = 500, FreeBytes = 256 << 20;

    // GZipStream ends silently when its input is truncated. This text, appended as a last gzip member, only appears after complete ones.
    private static readonly byte[] EndMark = "\0end of gzip input\0"u8.ToArray();

    /// <inheritdoc cref="Expand" path="/exception"/>
    public static EncodedText Open(Stream stream, string name, TextDecoding decoding) => new(Expand(stream, name), name, decoding);

    /// <summary>Returns the content of a file, without any gzip compression.</summary>
    /// <exception cref="InvalidDataException">The file has another compression.</exception>
    public static Stream Expand(Stream stream, string name)
    {
        ReadOnlySpan<byte> head = ChunkStream.Peek(ref stream);
        if (head is [0x1F, 0x8B, ..])
        {
            stream = new ChunkStream(Decompress(stream, name), stream);
            head = ChunkStream.Peek(ref stream);
        }

        if (NameOtherCompression(head) is { } format)
        {
            stream.Dispose();
            throw new InvalidDataException($"{name} is compressed with {format}; decompress it, or use gzip");
        }

        return stream;
    }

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

    private static IEnumerable<ReadOnlyMemory<byte>> Decompress(Stream stream, string name)
    {
        using var mark = new MemoryStream();
        using (var member = new GZipStream(mark, CompressionLevel.Optimal)) member.Write(EndMark);
        using var input = new ChunkStream(ChunkStream.Split(stream).Append(mark.ToArray()), stream);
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
}
