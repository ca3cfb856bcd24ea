namespace Skein.Data.Images.Streamed;

/// <summary>The properties of a streamed set that decide the memory of the ranks that divide it.</summary>
/// <param name="AreShards">Whether the images lie in shards; otherwise they are files.</param>
/// <param name="HeldBytes">The encoded images that all ranks keep from indexing, such as those of compressed shards.</param>
/// <param name="BufferedBytes">The encoded images of one window of all ranks' shuffle buffers.</param>
/// <param name="KeepsPixels">Whether decoded images are kept if there is room.</param>
internal sealed record StreamedMemory(bool AreShards, long HeldBytes, long BufferedBytes, bool KeepsPixels)
{
    // Smaller files decode faster than a network trains on them, so their pixels are not worth keeping.
    private const int CostlyBytes = 4 << 10;

    /// <summary>Returns whether images of that total size are worth keeping once they are decoded.</summary>
    public static bool AreCostly(long bytes, long images) => bytes >= CostlyBytes * images;

    /// <summary>Measures the training images. Collective.</summary>
    public static StreamedMemory Measure(ImageShare images, bool areShards, int bufferedImages)
    {
        long localHeld = images.Local.Select(static image => image.Part).Distinct().Sum(static part => part.HeldBytes);
        long held = images.Owners.Total(localHeld);
        long bytes = images.Owners.Total(images.Local.Sum(static image => (long)image.Length));
        // The buffer only refers to the images that are held anyway.
        long buffered = Math.Max(0, bytes - held) / images.Count * bufferedImages;
        return new(areShards, held, buffered, AreCostly(bytes, images.Count));
    }
}
