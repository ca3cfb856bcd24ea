using System.Text;
using Skein.Collectives.Files;

namespace Skein.Workloads.Language;

/// <summary>Reads the text that a language model trains on: UTF-8, or UTF-16 or UTF-32 with a byte order mark.</summary>
internal static class TextFile
{
    // The text becomes one string, which holds at most 2^30 characters.
    private const int MaxBytes = 1_000_000_000;

    // All throw on invalid bytes. UTF-32 comes first, because its mark starts with that of UTF-16.
    private static readonly Encoding[] Encodings =
    [
        new UTF32Encoding(false, true, true), new UTF32Encoding(true, true, true), new UnicodeEncoding(false, true, true),
        new UnicodeEncoding(true, true, true), new UTF8Encoding(true, true),
    ];

    /// <exception cref="InvalidDataException">The file is compressed, binary or in another encoding.</exception>
    public static string Read(string file)
    {
        byte[] content = BoundedFile.ReadAllBytes(file, MaxBytes);
        Encoding? marked = Array.Find(Encodings, encoding => content.AsSpan().StartsWith(encoding.Preamble));
        ReadOnlySpan<byte> bytes = content.AsSpan(marked?.Preamble.Length ?? 0);
        if (bytes is [0x1F, 0x8B, ..] or [(byte)'P', (byte)'K', 3, 4, ..] or [0x28, 0xB5, 0x2F, 0xFD, ..])
        {
            throw new InvalidDataException($"the text {file} is compressed: extract it, or save it as plain text");
        }

        // UTF-16 and UTF-32 without a mark can be valid UTF-8. A few stray zeros are not a reason to refuse a text.
        if (marked is null && bytes.Count((byte)0) > bytes.Length / 100)
        {
            throw new InvalidDataException($"the text {file} is not UTF-8: it has many zero bytes, as UTF-16 does; save it as UTF-8");
        }

        try
        {
            return (marked ?? Encodings[^1]).GetString(bytes);
        }
        catch (DecoderFallbackException error)
        {
            int line = 1 + bytes[..Math.Clamp(error.Index, 0, bytes.Length)].Count((byte)'\n');
            throw new InvalidDataException(
                marked is null or UTF8Encoding
                    ? $"the text {file} is not UTF-8: line {line} has the byte 0x{error.BytesUnknown![0]:X2}; save it as UTF-8"
                    : $"the text {file} is truncated or damaged: it is not valid {marked.WebName.ToUpperInvariant()}; save it as UTF-8",
                error);
        }
    }
}
