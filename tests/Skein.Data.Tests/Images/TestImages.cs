using SkiaSharp;

namespace Skein.Data.Tests.Images;

internal static class TestImages
{
    public static byte[] Encode(int height, int width, Func<int, int, SKColor> colorAt, bool jpeg = false)
    {
        using var bitmap = new SKBitmap(width, height, SKColorType.Rgba8888, SKAlphaType.Unpremul);
        bitmap.Pixels = [.. Enumerable.Range(0, height * width).Select(i => colorAt(i / width, i % width))];
        using SKData data = bitmap.Encode(jpeg ? SKEncodedImageFormat.Jpeg : SKEncodedImageFormat.Png, 100);
        return data.ToArray();
    }

    public static SKColor Gray(int value) => new((byte)value, (byte)value, (byte)value);

    public static void Save(string path, byte[] content)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllBytes(path, content);
    }
}
