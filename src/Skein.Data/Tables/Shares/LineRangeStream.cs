using Skein.Core.Files;

namespace Skein.Data.Tables.Shares;

/// <summary>A seekable view of the lines that start within a range of a file's bytes. Consecutive ranges have each line once.</summary>
internal sealed class LineRangeStream : ReadOnlyStream
{
    private readonly Stream file;
    private readonly long start;

    private LineRangeStream(Stream file, long start, long length)
    {
        this.file = file;
        this.start = start;
        Length = length;
    }

    public override bool CanSeek => true;

    public override long Length { get; }

    public override long Position { get; set; }

    /// <summary>Returns those lines as a file of the same name. The file must be neither compressed nor in UTF-16.</summary>
    public static DataFile Select(DataFile file, ByteRange bytes)
    {
        using Stream stream = file.Open();
        long start = FindLineStart(stream, bytes.From);
        long length = FindLineStart(stream, bytes.To) - start;
        return file with { Length = length, Open = () => new LineRangeStream(file.Open(), start, length) };
    }

    public override int Read(Span<byte> buffer)
    {
        file.Position = start + Position;
        int count = file.Read(buffer[..(int)Math.Min(buffer.Length, Length - Position)]);
        Position += count;
        return count;
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing) file.Dispose();
        base.Dispose(disposing);
    }

    private static long FindLineStart(Stream stream, long min)
    {
        if (min == 0) return 0;
        stream.Position = min - 1;
        Span<byte> page = stackalloc byte[4 << 10];
        for (int count; (count = stream.Read(page)) > 0;)
        {
            int end = page[..count].IndexOf((byte)'\n');
            if (end >= 0) return stream.Position - count + end + 1;
        }

        return stream.Position;
    }
}
