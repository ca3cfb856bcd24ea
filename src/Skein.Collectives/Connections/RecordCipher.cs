using System.Buffers.Binary;
using System.Security.Cryptography;

namespace Skein.Collectives.Connections;

/// <summary>
/// AES-256-GCM (NIST SP 800-38D) for one direction of a connection. Each record on the wire is:
/// <code>
/// length of the content (4 bytes, little-endian, authenticated) | ciphertext (1 byte to 64 KiB) | tag (16 bytes)
/// </code>
/// The nonce is the record's sequence number, which is never sent, so a replayed, dropped or reordered record fails authentication.
/// </summary>
/// <param name="key">A key that no other direction or connection uses.</param>
internal sealed class RecordCipher(byte[] key) : IDisposable
{
    public const int HeaderLength = sizeof(int);
    public const int Overhead = HeaderLength + TagLength;
    public const int MaximumContent = 64 * 1024;

    /// <summary>
    /// The most records that one system call moves: enough to amortize the call, and few enough that the ciphertext stays in the L2 cache
    /// between the cipher and the kernel's copy.
    /// </summary>
    public const int BatchRecords = 4;

    private const int TagLength = 16;
    private const int NonceLength = 12;

    private readonly AesGcm aes = new(key, TagLength);
    private readonly byte[] nonce = new byte[NonceLength];
    private long sequence;

    /// <summary>Reads the content length from a record's header. The value is untrusted until the record is decrypted.</summary>
    public static int ContentLength(ReadOnlySpan<byte> record) => BinaryPrimitives.ReadInt32LittleEndian(record);

    /// <summary>Writes the next record and returns its length. <paramref name="content"/> may already be in its place.</summary>
    public int Encrypt(ReadOnlySpan<byte> content, Span<byte> record)
    {
        BinaryPrimitives.WriteInt32LittleEndian(record, content.Length);
        BinaryPrimitives.WriteInt64LittleEndian(nonce, sequence++);
        aes.Encrypt(
            nonce, content, record.Slice(HeaderLength, content.Length), record.Slice(HeaderLength + content.Length, TagLength),
            record[..HeaderLength]);
        return content.Length + Overhead;
    }

    /// <summary>Decrypts the next record into <paramref name="content"/>, which may be the record's own ciphertext.</summary>
    /// <returns>False if the record is not authentic; <paramref name="content"/> is then zeroed.</returns>
    public bool TryDecrypt(ReadOnlySpan<byte> record, Span<byte> content)
    {
        BinaryPrimitives.WriteInt64LittleEndian(nonce, sequence++);
        try
        {
            aes.Decrypt(
                nonce, record.Slice(HeaderLength, content.Length), record.Slice(HeaderLength + content.Length, TagLength), content,
                record[..HeaderLength]);
            return true;
        }
        catch (AuthenticationTagMismatchException)
        {
            return false;
        }
    }

    public void Dispose() => aes.Dispose();
}

/// <summary>The bytes of an encrypted connection were altered in transit.</summary>
internal sealed class InvalidRecordException(string reason)
    : IOException($"an encrypted record {reason}, so the data was altered or corrupted in transit");
