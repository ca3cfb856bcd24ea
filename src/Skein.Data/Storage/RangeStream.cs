using Skein.Core.Files;

namespace Skein.Data.Storage;

/// <summary>
/// A seekable view of a remote object that bypasses the cache, and downloads only the ranges that are read. It suits objects that the
/// cache would evict before their next use. Not thread-safe.
/// </summary>
internal sealed class RangeStream(RemoteObject remote) : ReadOnlyStream
{
    private byte[] buffered = [];
    private long bufferStart;
    private int bufferLength;

    /// <summary>The bytes that a request fetches beyond those that are read, for the reads that follow.</summary>
    public int ReadAhead { get; set; }

    public override bool CanSeek => true;

    public override long Length => remote.Source.Length;

    public override long Position { get; set; }

    public override int Read(Span<byte> buffer)
    {
        int total = (int)Math.Clamp(Length - Position, 0, buffer.Length);
        Span<byte> rest = buffer[..total];
        rest = rest[CopyBuffered(rest)..];
        if (rest.IsEmpty) return total;
        if (ReadAhead == 0)
        {
            remote.Download(Position, rest);
            Position += rest.Length;
            return total;
        }

        Fill((int)Math.Min(rest.Length + (long)ReadAhead, Length - Position));
        CopyBuffered(rest);
        return total;
    }

    public override long Seek(long offset, SeekOrigin origin) =>
        Position = offset + origin switch { SeekOrigin.Begin => 0, SeekOrigin.Current => Position, _ => Length };

    private void Fill(int length)
    {
        if (buffered.Length < length) buffered = GC.AllocateUninitializedArray<byte>(length + (length / 8));
        bufferLength = 0;
        remote.Download(Position, buffered.AsSpan(0, length));
        bufferStart = Position;
        bufferLength = length;
    }

    private int CopyBuffered(Span<byte> target)
    {
        long offset = Position - bufferStart;
        if (offset < 0 || offset >= bufferLength) return 0;
        int count = Math.Min(target.Length, bufferLength - (int)offset);
        buffered.AsSpan((int)offset, count).CopyTo(target);
        Position += count;
        return count;
    }
}
