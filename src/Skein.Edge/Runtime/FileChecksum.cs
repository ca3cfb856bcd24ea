using System.Security.Cryptography;
using System.Text;

namespace Skein.Edge.Runtime;

/// <summary>
/// The last metadata entry of an exported model: the length and the SHA-256 of the bytes before it. ONNX has no checksum, so without
/// this a file with damaged weights, or half overwritten with another model of the same size, would load and predict wrongly.
/// </summary>
internal static class FileChecksum
{
    private const string Key = "skein.checksum";
    private const int HashDigits = 64;

    private static readonly int EntryBytes = EntryFor([]).Length;

    /// <summary>Returns a serialized model with the entry.</summary>
    public static byte[] Append(byte[] model) => [.. model, .. EntryFor(model)];

    /// <summary>Returns false if the model has no entry, or has another length because a tool has rewritten it.</summary>
    /// <exception cref="InvalidDataException">The model does not match its entry.</exception>
    public static bool Verify(ReadOnlySpan<byte> content, string name)
    {
        if (content.Length < EntryBytes) return false;
        ReadOnlySpan<byte> found = content[^EntryBytes..], expected = EntryFor(content[..^EntryBytes]);
        if (!found.StartsWith(expected[..^HashDigits])) return false;
        return found.SequenceEqual(expected) ? true : throw new InvalidDataException(
            $"{name} does not match its checksum, so it is damaged or half-written: export or copy it again. If you edited it on purpose, "
            + $"remove its metadata '{Key}'");
    }

    // Field 14 of ModelProto, whose fields 1 and 2 are the key and the value. Each length is below 128, so it takes one byte.
    private static byte[] EntryFor(ReadOnlySpan<byte> model)
    {
        byte[] key = Encoding.ASCII.GetBytes(Key);
        byte[] value = Encoding.ASCII.GetBytes($"{model.Length:D10}:{Convert.ToHexString(SHA256.HashData(model))}");
        return [0x72, (byte)(key.Length + value.Length + 4), 0x0A, (byte)key.Length, .. key, 0x12, (byte)value.Length, .. value];
    }
}
