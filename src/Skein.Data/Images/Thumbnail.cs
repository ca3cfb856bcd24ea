using Skein.Preprocessing.Images;
using SkiaSharp;

namespace Skein.Data.Images;

/// <summary>Encodes the images that a report shows.</summary>
internal static class Thumbnail
{
    private const int Rgba = 4;

    /// <summary>Returns pixels [height, width, channels] as a JPEG file.</summary>
    /// <param name="pixels">The image.</param>
    /// <param name="shape">Its shape.</param>
    /// <param name="longerSide">The size of the result.</param>
    /// <param name="quality">From 0 to 100.</param>
    public static byte[] Encode(byte[] pixels, ImageShape shape, int longerSide, int quality)
    {
        double scale = (double)longerSide / Math.Max(shape.Height, shape.Width);
        int height = Math.Max(1, (int)Math.Round(shape.Height * scale));
        int width = Math.Max(1, (int)Math.Round(shape.Width * scale));
        byte[] rgba = [.. pixels.Chunk(shape.Channels).SelectMany(ToRgba)];
        var resized = new byte[height * width * Rgba];
        BilinearResize.Apply(rgba, shape.Height, shape.Width, resized, height, width);

        using var bitmap = new SKBitmap(width, height);
        bitmap.Pixels = [.. resized.Chunk(Rgba).Select(static color => new SKColor(color[0], color[1], color[2]))];
        using SKData jpeg = bitmap.Encode(SKEncodedImageFormat.Jpeg, quality);
        return jpeg.ToArray();
    }

    private static byte[] ToRgba(byte[] color) => color is [var gray] ? [gray, gray, gray, byte.MaxValue] : [.. color, byte.MaxValue];
}
