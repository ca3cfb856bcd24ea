using Skein.Data.Images;
using Skein.Data.Images.Streamed;
using Skein.Workloads.Models;

namespace Skein.Workloads.Images;

/// <summary>Estimates the memory of a worker's images, and of the network that learns from them.</summary>
/// <param name="Shape">The network's input.</param>
/// <param name="Training">The number of training images on all ranks.</param>
/// <param name="HeldOut">The number of the others.</param>
internal sealed record ImageFootprint(ImageShape Shape, int Training, int HeldOut)
{
    // An image's path, place and statistics.
    private const double IndexBytes = 650;

    // The garbage of decoding all images at once lies between their pixels.
    private const double ScanOverhead = 1.25;

    // An entry of a streamed index, with the garbage of building it. Only a file's name is a string of its own.
    private const double ShardIndexBytes = 330, FileIndexBytes = 400;

    // The current window and the next one, and the garbage of earlier ones.
    private const double BufferedWindows = 2;

    /// <summary>Whether each worker keeps only its share of the images, if the strategy allows it.</summary>
    public bool IsDivided { get; init; }

    /// <summary>The memory of the images' boxes on each worker.</summary>
    public double AnnotationBytes { get; init; }

    /// <summary>Null unless the set is streamed.</summary>
    public StreamedMemory? Streamed { get; init; }

    /// <inheritdoc cref="ImageTask.CacheBytes"/>
    public required long CacheBytes { get; init; }

    /// <summary>Returns the most bytes of decoded images that a worker keeps.</summary>
    /// <exception cref="ArgumentException"><c>SKEIN_DATA_MEMORY</c> is not a size.</exception>
    public static long ReadCacheBytes() => DataCache.ReadSize(RowMemory.Variable) ?? ImageTask.DefaultCacheBytes;

    /// <summary>Returns null if the network is unknown.</summary>
    public MemoryNeed? Estimate(NetworkSize? network, MemoryUse use)
    {
        if (network is not { } size) return null;
        int shares = IsDivided ? use.RowShares : 1;
        double images = Streamed is null ? EstimatePrepared(shares) : EstimateStreamed(Streamed, shares);
        var input = new NetworkSize(0, Shape.Length);
        var fit = new NetworkMemory(input + size, Training);
        return MemoryNeed.Perhaps(images + AnnotationBytes) + fit.Estimate(use);
    }

    // Every rank lists all images. It keeps the pixels of its own, unless they would exceed the cache in color.
    private double EstimatePrepared(int shares)
    {
        double images = (double)Training + HeldOut;
        bool keepsPixels = images / shares * (Shape with { Channels = 3 }).Length <= CacheBytes;
        return (images * IndexBytes) + (keepsPixels ? images / shares * Shape.Length * ScanOverhead : 0);
    }

    private double EstimateStreamed(StreamedMemory set, int shares)
    {
        double index = ((double)Training + HeldOut) * (set.AreShards ? ShardIndexBytes : FileIndexBytes);
        double encoded = set.HeldBytes + (BufferedWindows * set.BufferedBytes);
        double pixels = 0;
        foreach (double images in (ReadOnlySpan<double>)[HeldOut, Training])
        {
            double withSplit = pixels + (images / shares * Shape.Length);
            if (set.KeepsPixels && withSplit <= CacheBytes) pixels = withSplit;
        }

        return ((index + encoded) / shares) + pixels;
    }
}
