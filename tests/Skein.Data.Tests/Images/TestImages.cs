using System.Buffers.Binary;
using System.IO.Compression;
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

    /// <summary>Returns a 16-bit PNG, whose pixels are numbered row by row and have the same value in each sample.</summary>
    public static byte[] EncodeDeep(int height, int width, byte colorType, int samples, Func<int, int> valueAt)
    {
        using var data = new MemoryStream();
        using (var deflating = new ZLibStream(data, CompressionLevel.Fastest))
        {
            for (int pixel = 0; pixel < height * width; pixel++)
            {
                if (pixel % width == 0) deflating.WriteByte(0);
                for (int sample = 0; sample < samples; sample++) deflating.Write(BigEndian(valueAt(pixel)).AsSpan(2));
            }
        }

        return
        [
            0x89, .. "PNG\r\n\u001a\n"u8, .. Chunk([.. "IHDR"u8, .. BigEndian(width), .. BigEndian(height), 16, colorType, 0, 0, 0]),
            .. Chunk([.. "IDAT"u8, .. data.ToArray()]), .. Chunk([.. "IEND"u8]),
        ];
    }

    /// <summary>Returns a JPEG file with an EXIF orientation from 1 to 8.</summary>
    public static byte[] WithOrientation(byte[] jpeg, byte orientation) =>
    [
        .. jpeg[..2], 0xFF, 0xE1, 0, 34, .. "Exif\0\0MM\0*\0\0\0\b"u8, 0, 1, 0x01, 0x12, 0, 3, 0, 0, 0, 1, 0, orientation, 0, 0,
        0, 0, 0, 0, .. jpeg[2..],
    ];

    public static SKColor Gray(int value) => new((byte)value, (byte)value, (byte)value);

    public static void Save(string path, byte[] content)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllBytes(path, content);
    }

    private static byte[] Chunk(byte[] typed)
    {
        // A gzip file ends with the same checksum, and then the length.
        using var zipped = new MemoryStream();
        using (var zipping = new GZipStream(zipped, CompressionLevel.Fastest)) zipping.Write(typed);
        return [.. BigEndian(typed.Length - 4), .. typed, .. Enumerable.Reverse(zipped.ToArray()[^8..^4])];
    }

    private static byte[] BigEndian(int value)
    {
        var bytes = new byte[4];
        BinaryPrimitives.WriteInt32BigEndian(bytes, value);
        return bytes;
    }
}
