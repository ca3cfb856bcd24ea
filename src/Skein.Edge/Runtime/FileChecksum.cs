using System.Globalization;
using System.Security.Cryptography;
using System.Text;

namespace Skein.Edge.Runtime;

/// <summary>
/// The last metadata entry of an exported model: the length and the SHA-256 of the bytes before it. ONNX has no checksum, so without
/// this a file with damaged weights, or half overwritten with another model of the same size, would load and predict wrongly.
/// </summary>
/// <remarks>
/// A file that is cut between two fields is still valid ONNX, so its start also records its length. That mark is a <c>producer_name</c>
/// which the real one overrides. A tool that rewrites the file therefore drops it, and the files of earlier releases lack it.
/// </remarks>
internal static class FileChecksum
{
    private const string Key = "skein.checksum";
    private const int HashDigits = 64, LengthDigits = 10;

    // Programs recognize ONNX by its first field, the ir_version.
    private const int MarkOffset = 2;

    private static readonly int EntryBytes = EntryFor([]).Length;

    // Field 2 of ModelProto, with 23 bytes: these 13 and the digits.
    private static ReadOnlySpan<byte> MarkStart => "\x12\x17"u8 + "skein.length:"u8;

    /// <summary>Returns a serialized model with the mark and the entry.</summary>
    public static byte[] Append(byte[] model)
    {
        int length = model.Length + MarkStart.Length + LengthDigits + EntryBytes;
        byte[] digits = Encoding.ASCII.GetBytes($"{length:D10}");
        byte[] content = [.. model.AsSpan(..MarkOffset), .. MarkStart, .. digits, .. model.AsSpan(MarkOffset..), .. new byte[EntryBytes]];
        EntryFor(content.AsSpan(..^EntryBytes)).CopyTo(content.AsSpan(^EntryBytes..));
        return content;
    }

    /// <summary>Returns false if the model has no entry, or has another length because a tool has rewritten it.</summary>
    /// <exception cref="InvalidDataException">The model is truncated, or does not match its entry.</exception>
    public static bool Verify(ReadOnlySpan<byte> content, string name)
    {
        if (content.Length < EntryBytes) return false;
        long? exported = ReadExportedLength(content);
        if (content.Length < exported)
        {
            throw new InvalidDataException($"{name} is truncated: it has {content.Length} of {exported} bytes. Export or copy it again");
        }

        ReadOnlySpan<byte> found = content[^EntryBytes..], expected = EntryFor(content[..^EntryBytes]);
        if (content.Length != exported && !found.StartsWith(expected[..^HashDigits])) return false;
        return found.SequenceEqual(expected) ? true : throw new InvalidDataException(
            $"{name} does not match its checksum, so it is damaged or half-written: export or copy it again. If you edited it on purpose, "
            + $"remove its metadata '{Key}'");
    }

    private static long? ReadExportedLength(ReadOnlySpan<byte> content)
    {
        ReadOnlySpan<byte> mark = content[MarkOffset..];
        if (!mark.StartsWith(MarkStart)) return null;
        return long.TryParse(mark.Slice(MarkStart.Length, LengthDigits), CultureInfo.InvariantCulture, out long length) ? length : null;
    }

    // Field 14 of ModelProto, whose fields 1 and 2 are the key and the value. Each length is below 128, so it takes one byte.
    private static byte[] EntryFor(ReadOnlySpan<byte> model)
    {
        byte[] key = Encoding.ASCII.GetBytes(Key);
        byte[] value = Encoding.ASCII.GetBytes($"{model.Length:D10}:{Convert.ToHexString(SHA256.HashData(model))}");
        return [0x72, (byte)(key.Length + value.Length + 4), 0x0A, (byte)key.Length, .. key, 0x12, (byte)value.Length, .. value];
    }
}
