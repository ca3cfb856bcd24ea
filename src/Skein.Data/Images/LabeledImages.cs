using System.Buffers;
using System.Runtime.CompilerServices;
using System.Security.Cryptography;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>Images that are known to decode, with their classes. Immutable and thread-safe.</summary>
internal sealed class LabeledImages
{
    private readonly ScannedImage[] images;
    private readonly ImageShape shape;

    internal LabeledImages(ScannedImage[] images, ImageShape shape, Func<string, int> classOf) =>
        (this.images, this.shape, Classes) = (images, shape, Array.ConvertAll(images, image => classOf(image.Entry.Label!)));

    /// <summary>The index of each image's class.</summary>
    public IReadOnlyList<int> Classes { get; }

    internal IReadOnlyList<ScannedImage> Scanned => images;

    /// <summary>Returns a checksum of the pixels and the labels. It ignores their order, which may depend on the ranks.</summary>
    internal static uint ComputeChecksum(ScannedImage[] images) => images.Aggregate(
        0u, static (sum, image) => sum + (uint)ValidationSplit.Mix((ulong)image.Hash + Identifier.Of(image.Entry.Label).Hash));

    /// <summary>Writes one image's pixels [height, width, channels], from memory or by decoding its file.</summary>
    /// <exception cref="InvalidDataException">The file has been damaged or removed since it was checked.</exception>
    public void Read(int index, Span<byte> pixels) => images[index].Read(shape, pixels);
}

/// <summary>The statistics of a decoded image; the default for a bad one.</summary>
/// <param name="Sums">The sums of the red, green and blue values.</param>
/// <param name="Squares">The sums of their squares.</param>
/// <param name="Channels">1 if the channels are equal in every pixel, and otherwise 3.</param>
/// <param name="Hash">Equal for images that the model cannot tell apart.</param>
/// <param name="Sketch">Similar for images that look alike.</param>
internal readonly record struct ImageStatistics(
    (long, long, long) Sums, (long, long, long) Squares, int Channels, long Hash, ImageSketch Sketch);

/// <summary>A decoded image.</summary>
/// <param name="Entry">The image.</param>
/// <param name="Pixels">Its pixels, with one channel if it is gray; null if this rank has not kept them.</param>
/// <param name="Statistics">Their statistics.</param>
internal sealed record ScannedImage(ImageEntry Entry, byte[]? Pixels, ImageStatistics Statistics)
{
    public long Hash => Statistics.Hash;

    public ImageSketch Sketch => Statistics.Sketch;

    /// <exception cref="InvalidDataException">The image has no label, or cannot be decoded.</exception>
    public static ScannedImage Of(ImageEntry image, ImageShape shape, bool keep)
    {
        if (image.Label is null) throw image.Unlabeled();
        var pixels = new byte[shape.Length];
        image.Decode(shape, pixels);
        if (shape.Channels == 1) return Identify(image, pixels, shape) with { Pixels = keep ? pixels : null };
        return Of(image, pixels, shape, keep);
    }

    /// <summary>Measures pixels that have been decoded in color.</summary>
    // A rank may finish its images before tiered compilation would reach these loops.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static ScannedImage Of(ImageEntry image, byte[] pixels, ImageShape color, bool keep)
    {
        (long Red, long Green, long Blue) sums = default, squares = default;
        bool isGray = true;
        for (int i = 0; i < pixels.Length; i += 3)
        {
            (int red, int green, int blue) = (pixels[i], pixels[i + 1], pixels[i + 2]);
            sums = (sums.Red + red, sums.Green + green, sums.Blue + blue);
            squares = (squares.Red + (red * red), squares.Green + (green * green), squares.Blue + (blue * blue));
            isGray &= red == green && green == blue;
        }

        ImageStatistics statistics = Identify(image, pixels, color).Statistics;
        statistics = statistics with { Sums = sums, Squares = squares, Channels = isGray ? 1 : 3 };
        if (!keep || !isGray) return new(image, keep ? pixels : null, statistics);
        var gray = new byte[pixels.Length / 3];
        for (int i = 0; i < gray.Length; i++) gray[i] = pixels[3 * i];
        return new(image, gray, statistics);
    }

    /// <summary>Returns a decoded image with only the hash and the sketch by which its copies are found.</summary>
    public static ScannedImage Identify(ImageEntry image, byte[] pixels, ImageShape shape)
    {
        long hash = BitConverter.ToInt64(SHA256.HashData(pixels));
        return new(image, Pixels: null, new(Sums: default, Squares: default, shape.Channels, hash, ImageSketch.Compute(pixels, shape)));
    }

    /// <summary>Writes the pixels of a batch, one image after another. Those that are not in memory are decoded on all cores.</summary>
    public static void Read(ScannedImage[] images, ImageShape shape, Span<byte> batch)
    {
        if (images.All(static image => image.Pixels is not null))
        {
            for (int i = 0; i < images.Length; i++) images[i].Read(shape, batch.Slice(i * shape.Length, shape.Length));
            return;
        }

        byte[] decoded = ArrayPool<byte>.Shared.Rent(batch.Length);
        ImageShares.InParallel(images.Length, i => images[i].Read(shape, decoded.AsSpan(i * shape.Length, shape.Length)));
        decoded.AsSpan(0, batch.Length).CopyTo(batch);
        ArrayPool<byte>.Shared.Return(decoded);
    }

    /// <summary>Writes its pixels at the size of the scan, from memory or by decoding its file.</summary>
    public void Read(ImageShape shape, Span<byte> pixels)
    {
        if (Pixels is null || Pixels.Length > shape.Length) Entry.Decode(shape, pixels);
        else if (Pixels.Length == shape.Length) Pixels.CopyTo(pixels);
        else for (int i = 0; i < shape.Length; i++) pixels[i] = Pixels[i / 3];
    }
}
