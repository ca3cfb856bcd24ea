using System.Runtime.InteropServices;
using SkiaSharp;

namespace EdgeServing;

/// <summary>An upright image as RGBA pixels, which is what Skein.Edge takes.</summary>
/// <remarks>
/// The EXIF orientation is applied to any file but a PNG. For large JPEGs and rotated photos, the pixels differ slightly from those of
/// <c>skein predict</c>.
/// </remarks>
internal sealed record Photo(byte[] Pixels, int Height, int Width)
{
    // A small file can declare a huge image.
    private const int LongestSide = 10_000, MaxPixels = 50_000_000;

    private const int PngBitDepthOffset = 24;

    /// <summary>Decodes a PNG, JPEG, WebP or BMP file.</summary>
    /// <exception cref="InvalidDataException">The bytes are not a complete image, or it is too large or has 16 bits.</exception>
    public static Photo Decode(byte[] file)
    {
        using var stream = new MemoryStream(file);
        using SKCodec codec = SKCodec.Create(stream) ?? throw new InvalidDataException("send a PNG, JPEG, WebP or BMP file as the body");
        var info = new SKImageInfo(codec.Info.Width, codec.Info.Height, SKColorType.Rgba8888, SKAlphaType.Unpremul);
        if (Math.Max(info.Width, info.Height) > LongestSide || info.Width * info.Height > MaxPixels)
        {
            throw new InvalidDataException(
                $"the image is {info.Width}x{info.Height}: send at most {MaxPixels} pixels, and {LongestSide} on a side");
        }

        // Skia would keep only the upper byte, so a scan of 12 bits, which training scales to white, would be nearly black.
        if (codec.EncodedFormat == SKEncodedImageFormat.Png && file[PngBitDepthOffset] == 16)
        {
            throw new InvalidDataException("the PNG file has 16 bits: scale it to 8 bits, with the model's white_level as white");
        }

        var pixels = new byte[info.BytesSize];
        if (codec.GetPixels(info, pixels) != SKCodecResult.Success) throw new InvalidDataException("the image is truncated or damaged");
        return new Photo(pixels, info.Height, info.Width).TurnUpright(codec.EncodedOrigin);
    }

    // A phone stores a photo as its sensor saw it, with the EXIF orientation beside it.
    private Photo TurnUpright(SKEncodedOrigin origin)
    {
        if (origin == SKEncodedOrigin.TopLeft) return this;
        bool swapsAxes = origin >= SKEncodedOrigin.LeftTop;
        bool reversesRows =
            origin is SKEncodedOrigin.BottomRight or SKEncodedOrigin.BottomLeft or SKEncodedOrigin.RightTop or SKEncodedOrigin.RightBottom;
        bool reversesColumns =
            origin is SKEncodedOrigin.TopRight or SKEncodedOrigin.BottomRight or SKEncodedOrigin.RightBottom or SKEncodedOrigin.LeftBottom;
        var upright = new byte[Pixels.Length];
        ReadOnlySpan<uint> source = MemoryMarshal.Cast<byte, uint>(Pixels.AsSpan());
        Span<uint> target = MemoryMarshal.Cast<byte, uint>(upright.AsSpan());
        for (int at = 0; at < source.Length; at++)
        {
            (int row, int column) = Math.DivRem(at, Width);
            if (reversesRows) row = Height - 1 - row;
            if (reversesColumns) column = Width - 1 - column;
            target[swapsAxes ? (column * Height) + row : (row * Width) + column] = source[at];
        }

        return swapsAxes ? new(upright, Width, Height) : new(upright, Height, Width);
    }
}
