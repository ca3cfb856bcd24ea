namespace Skein.Core.Files;

/// <summary>A stream of the bytes that an enumeration yields. Each chunk must stay valid until the next is requested.</summary>
/// <param name="source">The chunks.</param>
/// <param name="owned">Is disposed with this stream.</param>
internal sealed class ChunkStream(IEnumerable<ReadOnlyMemory<byte>> source, Stream owned) : ReadOnlyStream
{
    private readonly IEnumerator<ReadOnlyMemory<byte>> chunks = source.GetEnumerator();
    private ReadOnlyMemory<byte> rest;
    private long position;

    public override long Position { get => position; set => throw new NotSupportedException(); }

    /// <summary>Enumerates the rest of a stream in chunks of at most <paramref name="size"/> bytes.</summary>
    public static IEnumerable<ReadOnlyMemory<byte>> Split(Stream stream, int size = 64 << 10)
    {
        var buffer = new byte[size];
        for (int count; (count = stream.Read(buffer)) > 0;) yield return buffer.AsMemory(0, count);
    }

    /// <summary>Returns the next four bytes, and leaves a stream that still has them.</summary>
    public static byte[] Peek(ref Stream stream)
    {
        var head = new byte[4];
        Array.Resize(ref head, stream.ReadAtLeast(head, head.Length, throwOnEndOfStream: false));
        if (stream.CanSeek) stream.Position -= head.Length;
        else stream = new ChunkStream(Split(stream).Prepend(head), stream);
        return head;
    }

    public override int Read(Span<byte> buffer)
    {
        for (; rest.IsEmpty; rest = chunks.Current)
        {
            if (!chunks.MoveNext()) return 0;
        }

        int count = Math.Min(buffer.Length, rest.Length);
        rest.Span[..count].CopyTo(buffer);
        rest = rest[count..];
        position += count;
        return count;
    }

    protected override void Dispose(bool disposing)
    {
        chunks.Dispose();
        owned.Dispose();
        base.Dispose(disposing);
    }
}
