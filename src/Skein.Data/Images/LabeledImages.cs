using System.Security.Cryptography;

namespace Skein.Data.Images;

/// <summary>Images that are known to decode, with their classes. Immutable and thread-safe.</summary>
public sealed class LabeledImages
{
    private readonly ScannedImage[] images;
    private readonly ImageShape shape;

    internal LabeledImages(ScannedImage[] images, ImageShape shape, Func<string, int> classOf) =>
        (this.images, this.shape, Classes) = (images, shape, Array.ConvertAll(images, image => classOf(image.Entry.Label!)));

    /// <summary>The index of each image's class.</summary>
    public IReadOnlyList<int> Classes { get; }

    /// <summary>Writes one image's pixels [height, width, channels], from memory or by decoding its file.</summary>
    /// <exception cref="InvalidDataException">The file has been damaged or removed since it was checked.</exception>
    public void Read(int index, Span<byte> pixels) => images[index].Read(shape, pixels);
}

/// <summary>One decoded image's statistics.</summary>
/// <param name="Entry">The image.</param>
/// <param name="Pixels">Its pixels, with one channel if it is gray; null if they were not kept.</param>
/// <param name="Sums">The sums of the red, green and blue values, then those of their squares.</param>
/// <param name="IsGray">Whether the channels are equal in every pixel.</param>
/// <param name="Hash">Equal for images that the model cannot tell apart.</param>
internal sealed record ScannedImage(ImageEntry Entry, byte[]? Pixels, long[] Sums, bool IsGray, long Hash)
{
    /// <exception cref="InvalidDataException">The image has no label, or cannot be decoded.</exception>
    public static ScannedImage Of(ImageEntry image, ImageShape color, bool keep)
    {
        if (image.Label is null) throw image.Unlabeled();
        var pixels = new byte[color.Length];
        image.Decode(color, pixels);
        var sums = new long[6];
        bool isGray = true;
        for (int i = 0; i < pixels.Length; i += 3)
        {
            (int red, int green, int blue) = (pixels[i], pixels[i + 1], pixels[i + 2]);
            (sums[0], sums[1], sums[2]) = (sums[0] + red, sums[1] + green, sums[2] + blue);
            (sums[3], sums[4], sums[5]) = (sums[3] + (red * red), sums[4] + (green * green), sums[5] + (blue * blue));
            isGray &= red == green && green == blue;
        }

        long hash = BitConverter.ToInt64(SHA256.HashData(pixels));
        return new(image, !keep ? null : isGray ? [.. pixels.Where(static (_, i) => i % 3 == 0)] : pixels, sums, isGray, hash);
    }

    /// <summary>Writes its pixels at the size of the scan, from memory or by decoding its file.</summary>
    public void Read(ImageShape shape, Span<byte> pixels)
    {
        if (Pixels is null || Pixels.Length > shape.Length) Entry.Decode(shape, pixels);
        else if (Pixels.Length == shape.Length) Pixels.CopyTo(pixels);
        else for (int i = 0; i < shape.Length; i++) pixels[i] = Pixels[i / 3];
    }
}
