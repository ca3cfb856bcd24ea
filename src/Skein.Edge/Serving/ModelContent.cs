using System.Security.Cryptography;
using Skein.Edge.Runtime;

namespace Skein.Edge.Serving;

/// <summary>One version of a model's file.</summary>
/// <param name="Bytes">The content.</param>
/// <param name="Sha256">Its hash, as <c>sha256sum</c> prints it.</param>
/// <param name="HasChecksum">Whether a checksum in the file proves that it is complete.</param>
internal sealed record ModelContent(byte[] Bytes, string Sha256, bool HasChecksum)
{
    private const int BufferBytes = 64 << 10;

    /// <exception cref="InvalidDataException">The bytes do not match their checksum.</exception>
    public static ModelContent Verify(byte[] bytes, string name) =>
        new(bytes, Convert.ToHexStringLower(SHA256.HashData(bytes)), FileChecksum.Verify(bytes, name));

    /// <summary>Reads the rest of a stream, which need not know its length.</summary>
    /// <exception cref="InvalidDataException">The rest is empty, exceeds the limit, or does not match its checksum.</exception>
    public static async Task<ModelContent> ReadAsync(Stream stream, string name, int maxBytes, CancellationToken cancellationToken)
    {
        if (stream.CanSeek && stream.Length - stream.Position > maxBytes) throw TooLarge();
        using var content = new MemoryStream();
        var buffer = new byte[BufferBytes];
        int count;
        while ((count = await stream.ReadAsync(buffer, cancellationToken).ConfigureAwait(false)) > 0)
        {
            if (content.Length + count > maxBytes) throw TooLarge();
            content.Write(buffer, 0, count);
        }

        if (content.Length == 0)
        {
            throw new InvalidDataException($"the stream for {name} is empty or at its end: pass one that starts with an exported model");
        }

        return Verify(content.ToArray(), name);

        InvalidDataException TooLarge() =>
            new($"the stream for {name} exceeds ONNX's limit of {maxBytes} bytes: check that it holds an exported model");
    }
}
