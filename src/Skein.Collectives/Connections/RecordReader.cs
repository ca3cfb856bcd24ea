using static Skein.Collectives.Connections.RecordCipher;

namespace Skein.Collectives.Connections;

/// <summary>
/// Collects received bytes into records and returns their content once it is authenticated. A record that fits the caller's buffer is
/// decrypted straight into it; any other is decrypted in place and copied out. After an invalid record, every read fails.
/// </summary>
internal sealed class RecordReader(byte[] key) : IDisposable
{
    private const int InitialBytes = 4096;

    // A sender's batch may begin with an extra record for a header.
    private const int MaximumBytes = (BatchRecords * (MaximumContent + Overhead)) + InitialBytes;

    private readonly RecordCipher cipher = new(key);

    // Holds [plainStart, plainEnd) of decrypted content, then [start, end) of ciphertext.
    private byte[] buffer = [];
    private int plainStart;
    private int plainEnd;
    private int start;
    private int end;
    private string? failure;
    private volatile bool ready;

    /// <summary>True if <see cref="Read"/> would return content or throw. Any thread may ask.</summary>
    public bool IsReady => ready;

    /// <summary>True if part of a record has been received.</summary>
    public bool IsInRecord => start < end;

    /// <summary>Returns the free space for received bytes. Only valid while <see cref="IsReady"/> is false.</summary>
    public Memory<byte> Space()
    {
        // The buffer doubles whenever the socket has filled it, so its size never depends on a length from the wire.
        byte[] target = end == buffer.Length && end < MaximumBytes ? new byte[Math.Clamp(2 * end, InitialBytes, MaximumBytes)] : buffer;
        if (start > 0 || target != buffer) buffer.AsSpan(start, end - start).CopyTo(target);
        (buffer, start, end) = (target, 0, end - start);
        return buffer.AsMemory(end);
    }

    /// <summary>Notes that <paramref name="count"/> bytes were received into <see cref="Space"/>.</summary>
    public void Advance(int count)
    {
        end += count;
        ready = NextLength() > 0 || failure is not null;
    }

    /// <summary>Fills <paramref name="destination"/> from the complete records, and returns the number of bytes.</summary>
    /// <exception cref="InvalidRecordException">The next record is invalid, and all content before it has been read.</exception>
    public int Read(Span<byte> destination)
    {
        int done = 0;
        while (done < destination.Length)
        {
            if (plainStart < plainEnd)
            {
                int count = Math.Min(plainEnd - plainStart, destination.Length - done);
                buffer.AsSpan(plainStart, count).CopyTo(destination[done..]);
                plainStart += count;
                done += count;
                continue;
            }

            int length = NextLength();
            if (length == 0) break;
            bool direct = length <= destination.Length - done;
            Span<byte> content = direct ? destination.Slice(done, length) : buffer.AsSpan(start + HeaderLength, length);
            if (!cipher.TryDecrypt(buffer.AsSpan(start), content))
            {
                failure = "failed authentication";
                break;
            }

            if (direct) done += length;
            else (plainStart, plainEnd) = (start + HeaderLength, start + HeaderLength + length);
            start += length + Overhead;
        }

        ready = plainStart < plainEnd || NextLength() > 0 || failure is not null;
        return done == 0 && plainStart == plainEnd && failure is not null ? throw new InvalidRecordException(failure) : done;
    }

    public void Dispose() => cipher.Dispose();

    /// <summary>Returns the content length of the next record if it is complete and its length is valid, and otherwise 0.</summary>
    private int NextLength()
    {
        if (failure is not null || end - start < HeaderLength) return 0;
        int length = ContentLength(buffer.AsSpan(start));
        if (length is > 0 and <= MaximumContent) return end - start >= length + Overhead ? length : 0;
        failure = $"announced {length} bytes (1 to {MaximumContent} are allowed)";
        return 0;
    }
}
