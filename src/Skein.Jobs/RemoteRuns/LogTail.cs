using System.Buffers;
using System.Collections.Concurrent;
using System.IO.Compression;
using System.Security.Cryptography;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.RemoteRuns;

/// <summary>The latest bytes of a growing file, which its object does not have yet: compressed segments in <c>NAME.tail/</c>.</summary>
/// <remarks>
/// A segment is named after its offset and a hash of the bytes before it. A reader thus derives the next name from its own copy, needs no
/// index, and never appends a segment that another run has left.
/// </remarks>
/// <param name="storage">The run directory.</param>
/// <param name="name">The key of the file's object.</param>
internal sealed class LogTail(Bucket storage, string name)
{
    /// <summary>A shorter object has no tail.</summary>
    public const int SmallestLog = 128 << 10;

    // Enough to include times, which no two runs have in common.
    private const int HashedBytes = 4096;
    private const int LargestSegment = 8 << 20;
    private const int OffsetDigits = 15;
    private const int SegmentsAtOnce = 32;

    private string Folder => $"{name}.tail";

    /// <summary>Returns whether a file is a record that Skein only appends to, and is long enough to have a tail.</summary>
    public static bool AppliesTo(string key, long length)
    {
        string file = Path.GetFileName(key);
        bool isLog = RunMirror.IsRecord(file) && Path.GetExtension(file) is ".jsonl" or ".log" or ".trace";
        return length >= SmallestLog && (isLog || file.StartsWith(RunFiles.EventsPrefix, StringComparison.Ordinal));
    }

    /// <summary>Returns the name of the segment that continues a file at an offset, which is at least <see cref="SmallestLog"/>.</summary>
    public static string NameSegment(Stream file, long offset)
    {
        file.Position = offset - HashedBytes;
        return HashNextBytes(file, offset);
    }

    /// <summary>Returns whether a listed object is the start of a file, and may have a tail.</summary>
    public bool IsStartOf(BucketFile stored, Stream file)
    {
        if (stored.Length < SmallestLog || stored.Length > file.Length) return false;
        using var end = new BucketDownload(storage, name, stored.Length - HashedBytes, HashedBytes);
        return HashNextBytes(end, stored.Length) == NameSegment(file, stored.Length);
    }

    /// <summary>Uploads a file from an offset on, and leaves its position at the end of the upload.</summary>
    /// <returns>The bytes that were sent.</returns>
    public long Upload(Stream file, long offset)
    {
        long sent = 0;
        long end = file.Length;
        file.Position = offset;
        while (file.Position < end)
        {
            string segment = NameSegment(file, file.Position);
            var bytes = new byte[Math.Min(LargestSegment, end - file.Position)];
            file.ReadExactly(bytes);
            using var packed = new MemoryStream();
            using (var gzip = new GZipStream(packed, CompressionLevel.Optimal, leaveOpen: true)) gzip.Write(bytes);
            packed.Position = 0;
            storage.Write(Folder, segment, packed);
            sent += packed.Length;
        }

        return sent;
    }

    /// <summary>Appends to a local copy the segments that continue it, and gives it the time of the last one.</summary>
    public void DownloadTo(string path)
    {
        long length = new FileInfo(path).Length;
        if (!AppliesTo(name, length)) return;
        IEnumerable<BucketFile> later = List().Where(segment => OffsetOf(segment) >= length).OrderBy(OffsetOf);
        using var copy = new FileStream(path, FileMode.Open, FileAccess.ReadWrite, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
        foreach (BucketFile[] segments in later.Chunk(SegmentsAtOnce))
        {
            var contents = new ConcurrentDictionary<BucketFile, byte[]>();
            RunMirror.ForEach(segments, segment => contents[segment] = Read(segment));
            foreach (BucketFile segment in segments)
            {
                if (Path.GetFileName(segment.Key) != NameSegment(copy, copy.Length)) continue;
                copy.Write(contents[segment]);
                File.SetLastWriteTimeUtc(copy.SafeFileHandle, segment.Modified);
            }
        }
    }

    /// <summary>Deletes the segments that start before an offset.</summary>
    public void Delete(long before = long.MaxValue)
    {
        string[] spent = [.. List().Where(segment => OffsetOf(segment) < before).Select(static segment => Path.GetFileName(segment.Key))];
        if (spent.Length > 0) storage.Delete(Folder, spent);
    }

    private static string HashNextBytes(Stream content, long offset)
    {
        Span<byte> bytes = stackalloc byte[HashedBytes];
        content.ReadExactly(bytes);
        return $"{offset}".PadLeft(OffsetDigits, '0') + $"-{Convert.ToHexStringLower(SHA256.HashData(bytes), 0, 8)}.gz";
    }

    private static long? OffsetOf(BucketFile segment) =>
        long.TryParse(Path.GetFileName(segment.Key).Split('-')[0], out long offset) ? offset : null;

    private IEnumerable<BucketFile> List() => storage.ListBelow($"{Folder}/", "/", storage.Timeouts);

    private byte[] Read(BucketFile segment)
    {
        try
        {
            using var gzip = new GZipStream(new MemoryStream(storage.Get(segment, storage.Timeouts)), CompressionMode.Decompress);
            using var buffer = MemoryPool<byte>.Shared.Rent(LargestSegment);
            int length = gzip.ReadAtLeast(buffer.Memory.Span, LargestSegment, throwOnEndOfStream: false);
            return buffer.Memory[..length].ToArray();
        }
        catch (Exception error) when (error is InvalidDataException || (error is IOException failure && storage.IsNotFound(failure)))
        {
            // The segment is damaged, or the running job has just merged it into the object. The copy ends before it.
            return [];
        }
    }
}
