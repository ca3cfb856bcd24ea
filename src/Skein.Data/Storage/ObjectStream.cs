using Skein.Core.Files;

namespace Skein.Data.Storage;

/// <summary>
/// A seekable view of a remote object. Pieces are downloaded once for all processes that share the cache, and prefetched while the object
/// is read in order. A piece for which the cache has no room is kept in memory. Not thread-safe.
/// </summary>
internal sealed class ObjectStream(RemoteObject remote) : ReadOnlyStream
{
    internal const int PieceBytes = 8 << 20;
    private const int PiecesAhead = 2;

    private readonly DataCache cache = remote.Cache;
    private Stream? piece;
    private long index = -1, prefetched;

    public override bool CanSeek => true;

    public override long Length => remote.Source.Length;

    public override long Position { get; set; }

    /// <summary>Downloads an object's first piece unless the cache has it, and returns whether it is there now.</summary>
    public static bool TryCache(RemoteObject remote)
    {
        using var stream = new ObjectStream(remote);
        using Stream first = stream.Fetch(0);
        return first is FileStream;
    }

    // Fills the buffer across pieces, because Parquet's reader takes a short read for the end of the file.
    public override int Read(Span<byte> buffer)
    {
        int total = (int)Math.Clamp(Length - Position, 0, buffer.Length);
        for (buffer = buffer[..total]; !buffer.IsEmpty;)
        {
            (long wanted, long offset) = Math.DivRem(Position, PieceBytes);
            if (wanted != index) MoveTo(wanted);
            int count = (int)Math.Min(buffer.Length, PieceBytes - offset);
            piece!.Position = offset;
            piece.ReadExactly(buffer[..count]);
            buffer = buffer[count..];
            Position += count;
        }

        return total;
    }

    public override long Seek(long offset, SeekOrigin origin) =>
        Position = offset + origin switch { SeekOrigin.Begin => 0, SeekOrigin.Current => Position, _ => Length };

    protected override void Dispose(bool disposing)
    {
        if (disposing) piece?.Dispose();
        base.Dispose(disposing);
    }

    private void MoveTo(long wanted)
    {
        bool isSequential = piece is FileStream && wanted == index + 1;
        piece?.Dispose();
        (piece, index) = (null, -1);
        long last = isSequential ? Math.Min(wanted + PiecesAhead, (Length - 1) / PieceBytes) : wanted;
        for (long next = Math.Max(wanted, prefetched) + 1; next <= last; next++)
        {
            // A failure is reported when the piece is needed.
            long ahead = prefetched = next;
            _ = Task.Run(() => Fetch(ahead).Dispose()).ContinueWith(static done => done.Exception, TaskScheduler.Default);
        }

        (piece, index) = (Fetch(wanted), wanted);
    }

    private Stream Fetch(long number)
    {
        string key = $"{remote.Source.Url}\n{remote.Source.Version}\n{Length}\n{number}";
        int length = (int)Math.Min(PieceBytes, Length - (number * PieceBytes));
        if (Find() is { } known) return known;
        using IDisposable? reservation = cache.Reserve(key);
        if (Find() is { } added) return added;
        byte[] bytes = GC.AllocateUninitializedArray<byte>(length);
        remote.Download(number * PieceBytes, bytes);
        try
        {
            return cache.Add(key, length, file => file.Write(bytes));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return new MemoryStream(bytes);
        }

        FileStream? Find()
        {
            FileStream? entry = cache.Find(key);
            if (entry?.Length == length) return entry;
            entry?.Dispose();
            return null;
        }
    }
}
