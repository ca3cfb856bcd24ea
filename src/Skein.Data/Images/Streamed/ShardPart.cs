using System.Buffers;
using System.Formats.Tar;
using System.Text;
using Skein.Data.Tables;

namespace Skein.Data.Images.Streamed;

/// <summary>
/// A shard that one rank owns. A tar file has no table of contents, so indexing walks its headers. Past the cache, one small request
/// fetches the end of an image, its label and the next header, and the images themselves are not downloaded until they are trained on.
/// </summary>
internal sealed class ShardPart(DataFile file) : ImagePart
{
    // The headers and labels between two images. Fetching so many bytes is cheaper than another request.
    private const int LongestGap = 8 << 10;

    // Skipping smaller images saves too little, so they are downloaded in chunks, and spooled.
    private const int SmallImage = 4 << 10, ChunkBytes = 256 << 10;

    private const int ArrayOverhead = 32;

    // The first images, if indexing had to read them anyway: all of a compressed shard, which cannot be read at an offset.
    private readonly List<byte[]> held = [];
    private byte[] names = [];

    public override IEnumerable<RemoteObject> Objects => file.Remote is { } remote ? [remote] : [];

    public override long HeldBytes => held.Sum(static image => (long)image.Length + ArrayOverhead);

    public override string FindPath(IndexedImage image)
    {
        ReadOnlySpan<byte> rest = names;
        for (int skipped = 0; skipped < image.Number; skipped++) rest = rest[(rest.IndexOf((byte)0) + 1)..];
        return $"{file.Name}/{Encoding.UTF8.GetString(rest[..rest.IndexOf((byte)0)])}";
    }

    public override string FindFile(IndexedImage image) => file.Name;

    public override byte[][] ReadRun(ReadOnlySpan<IndexedImage> images)
    {
        IndexedImage first = images[0];
        int count = 1;
        while (count < images.Length && first.Number >= held.Count && Continues(images[count - 1], images[count])) count++;
        if (count == 1) return [Fetch(first)];

        int length = (int)(images[count - 1].Offset + images[count - 1].Length - first.Offset);
        byte[] range = ArrayPool<byte>.Shared.Rent(length);
        using Stream stream = Access.Open(file);
        stream.Position = first.Offset;
        stream.ReadExactly(range, 0, length);
        var run = new byte[count][];
        for (int i = 0; i < count; i++) run[i] = range.AsSpan((int)(images[i].Offset - first.Offset), images[i].Length).ToArray();
        ArrayPool<byte>.Shared.Return(range);
        return run;

        bool Continues(IndexedImage before, IndexedImage next) => next.Part == this
            && !next.IsSpooled
            && next.Offset - before.Offset - before.Length <= LongestGap
            && next.Offset + next.Length - first.Offset <= ChunkBytes;
    }

    protected override IndexedImage[] ListImages(string? groupColumn)
    {
        using Stream stream = Access.Open(file);
        var ranges = stream as RangeStream;
        var joinedNames = new ArrayBufferWriter<byte>();
        bool isCompressed = TarShard.IsCompressed(file.Name);
        int count = 0;
        long imageBytes = 0;
        long previousEnd = 0;
        ranges?.ReadAhead = isCompressed ? ChunkBytes : LongestGap;
        var found = TarShard.Walk(file.Name, stream, Access.Unpacked, groupColumn, Access.ReadsScans, Visit);
        names = joinedNames.WrittenSpan.ToArray();
        foreach ((IndexedImage image, string? label, ulong group, ulong origin) in found)
        {
            image.Label = label;
            image.Group = group;
            image.Origin = origin;
        }

        return [.. found.Select(static entry => entry.Image)];

        IndexedImage Visit(string name, TarEntry entry)
        {
            InspectName(name, label: null);
            Encoding.UTF8.GetBytes(name, joinedNames);
            joinedNames.Write([(byte)0]);
            imageBytes += entry.Length;
            bool areSmall = imageBytes < SmallImage * (count + 1L);
            bool holds = isCompressed || (ranges is not null && Access.TryHold(entry.Length + ArrayOverhead));
            bool spools = !holds && areSmall && !Access.Spool.IsFull;
            if (!isCompressed) PlanRequest(entry, readsChunks: holds || areSmall);
            int tailLength = MeasureTail(name, entry.Length);
            bool readsWhole = (holds || spools) && tailLength > 0;
            byte[] end = ReadEnd(entry, readsWhole ? (int)entry.Length : tailLength);
            IndexedImage image = Describe(count++, entry.DataOffset, entry.Length, end.AsSpan(end.Length - tailLength));
            if (holds) held.Add(end);
            else if (readsWhole) Access.Spool.TryAdd(image, end);
            return image;
        }

        // The members after an image are taken to be as long as those before it.
        void PlanRequest(TarEntry entry, bool readsChunks)
        {
            int padding = (int)(-entry.Length & (TarShard.Block - 1));
            int gap = (int)Math.Min(LongestGap, entry.DataOffset - previousEnd);
            previousEnd = entry.DataOffset + entry.Length + padding;
            ranges?.ReadAhead = readsChunks ? ChunkBytes : padding + gap;
        }
    }

    protected override byte[] Fetch(IndexedImage image) =>
        Holds(image) ? held[image.Number] : ImageEntry.Reader(() => Access.Open(file), image.Offset, image.Length)();

    protected override bool Holds(IndexedImage image) => image.Number < held.Count && image.Length <= ImageDecoder.MaxBytes;

    private static byte[] ReadEnd(TarEntry entry, int length)
    {
        var bytes = new byte[length];
        if (length == 0) return bytes;
        if (length < entry.Length) entry.DataStream!.Position = entry.Length - length;
        entry.DataStream!.ReadExactly(bytes);
        return bytes;
    }
}
