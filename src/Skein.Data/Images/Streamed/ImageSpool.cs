using Microsoft.Win32.SafeHandles;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Images.Streamed;

/// <summary>
/// Keeps some downloaded images in an unnamed file, while their shards bypass the cache. It never evicts: every epoch reads all images, so
/// the first ones are as good as any. The file is gone once the spool is collected or the process ends. Thread-safe.
/// </summary>
/// <param name="capacity">The most bytes.</param>
internal sealed class ImageSpool(long capacity)
{
    private readonly Lazy<SafeFileHandle> file = new(SpillFile.CreateUnnamed);
    private long length;

    /// <summary>Whether an image has been turned away, after which all are.</summary>
    public bool IsFull => Interlocked.Read(ref length) >= capacity;

    /// <summary>Writes an image's bytes and sets its <see cref="IndexedImage.SpoolOffset"/>, if there is room.</summary>
    public void TryAdd(IndexedImage image, byte[] encoded)
    {
        if (IsFull) return;
        long end = Interlocked.Add(ref length, encoded.Length);
        if (end > capacity) return;
        try
        {
            RandomAccess.Write(file.Value, encoded, end - encoded.Length);
            image.SpoolOffset = end - encoded.Length;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The disk is full or read-only, so the images are downloaded again.
            Interlocked.Add(ref length, capacity);
        }
    }

    /// <summary>Returns the bytes of an image that has been added.</summary>
    public byte[] Read(IndexedImage image)
    {
        var encoded = new byte[image.Length];
        int count = RandomAccess.Read(file.Value, encoded, image.SpoolOffset);
        return count == encoded.Length ? encoded : throw new IOException($"its copy in {DataCache.Default.Folder} is truncated");
    }
}
