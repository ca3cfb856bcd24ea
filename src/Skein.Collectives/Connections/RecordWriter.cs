using static Skein.Collectives.Connections.RecordCipher;

namespace Skein.Collectives.Connections;

/// <summary>
/// Encrypts bytes into a batch of records and tracks how much of the batch the socket has accepted. Content counts as written only once
/// its whole record is, so a caller that has written everything leaves nothing to flush.
/// </summary>
internal sealed class RecordWriter(byte[] key) : IDisposable
{
    // Up to this size, copying a payload behind its header is cheaper than a second record.
    private const int JoinedBytes = 16 * 1024;

    private readonly RecordCipher cipher = new(key);

    // Grows on demand: most connections carry only small messages, or none in this direction.
    private byte[] buffer = [];
    private int counted;
    private int sent;
    private int end;

    /// <summary>The part of the batch that the socket has not accepted yet.</summary>
    public ReadOnlyMemory<byte> Unsent => buffer.AsMemory(sent, end - sent);

    /// <summary>Starts the next batch, once <see cref="Unsent"/> is empty, with the header and as much of the payload as fits.</summary>
    /// <param name="header">A few bytes, or none.</param>
    /// <param name="payload">The bytes that follow.</param>
    public void Encrypt(ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
    {
        payload = payload[..Math.Min(payload.Length, BatchRecords * MaximumContent)];
        int needed = header.Length + payload.Length + ((BatchRecords + 1) * Overhead);
        if (buffer.Length < needed) buffer = new byte[Math.Max(needed, Math.Min(2 * buffer.Length, BatchRecords * MaximumContent))];
        counted = sent = end = 0;
        if (!header.IsEmpty)
        {
            int joined = payload.Length <= JoinedBytes ? payload.Length : 0;
            Span<byte> content = buffer.AsSpan(HeaderLength, header.Length + joined);
            header.CopyTo(content);
            payload[..joined].CopyTo(content[header.Length..]);
            payload = payload[joined..];
            end = cipher.Encrypt(content, buffer);
        }

        while (!payload.IsEmpty)
        {
            int length = Math.Min(payload.Length, MaximumContent);
            end += cipher.Encrypt(payload[..length], buffer.AsSpan(end));
            payload = payload[length..];
        }
    }

    /// <summary>Notes that the socket accepted <paramref name="count"/> more bytes.</summary>
    /// <returns>The content length of the records that these bytes completed.</returns>
    public int Advance(int count)
    {
        sent += count;
        int content = 0;
        while (counted < sent)
        {
            int length = ContentLength(buffer.AsSpan(counted));
            if (counted + length + Overhead > sent) break;
            counted += length + Overhead;
            content += length;
        }

        return content;
    }

    public void Dispose() => cipher.Dispose();
}
