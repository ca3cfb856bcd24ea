using System.Buffers.Binary;
using Skein.Data.Images;
using SkiaSharp;

namespace Skein.Data.Tests.Images;

[Trait("Kind", "Numeric")]
public sealed class ImageDecoderTests
{
    // The expected pixels are Pillow's: resize(size, BILINEAR), and convert("L") for gray.
    [Fact]
    public void Resizing_gives_the_pixels_of_Pillow()
    {
        Assert.Equal(
            [114, 76, 125, 141, 129, 122, 131, 126, 122, 130, 99, 126, 141, 130, 131, 114, 130, 131],
            Decode(TestImages.Encode(23, 37, Pattern), new(2, 3, 3)));
        Assert.Equal([0, 0, 2, 2, 3, 3, 4, 6, 7, 8, 6, 6, 9, 11, 12], Decode(TestImages.Encode(2, 2, Pattern), new(3, 5, 1)));
    }

    [Fact]
    public void Transparent_pixels_are_white()
    {
        byte[] png = TestImages.Encode(1, 3, static (_, x) => new SKColor(255, 0, 0, (byte)(x * 255 / 2)));
        Assert.Equal([255, 255, 255, 255, 128, 128, 255, 0, 0], Decode(png, new(1, 3, 3)));
    }

    // The stored image has the blocks 0 1 2 above 3 4 5. The EXIF standard defines where they belong.
    [Theory]
    [InlineData(1, 2, "012345")]
    [InlineData(2, 2, "210543")]
    [InlineData(3, 2, "543210")]
    [InlineData(4, 2, "345012")]
    [InlineData(5, 3, "031425")]
    [InlineData(6, 3, "304152")]
    [InlineData(7, 3, "524130")]
    [InlineData(8, 3, "251403")]
    public void Exif_orientation_is_applied(byte orientation, int rows, string blocks)
    {
        byte[] stored = TestImages.Encode(16, 24, static (y, x) => TestImages.Gray(50 * ((y / 8 * 3) + (x / 8))), jpeg: true);
        byte[] jpeg = TestImages.WithOrientation(stored, orientation);
        int columns = 6 / rows;
        Assert.Equal((8 * rows, 8 * columns), ImageDecoder.Measure(jpeg));
        byte[] pixels = Decode(jpeg, new(8 * rows, 8 * columns, 1));
        IEnumerable<byte> centers =
            Enumerable.Range(0, 6).Select(i => pixels[(((i / columns * 8) + 4) * 8 * columns) + (i % columns * 8) + 4]);
        Assert.Equal(blocks, string.Concat(centers.Select(static value => (value + 25) / 50)));
    }

    [Fact]
    public void Exif_orientation_of_a_PNG_is_applied()
    {
        byte[] stored = TestImages.Encode(2, 3, static (y, x) => TestImages.Gray((y * 3) + x));
        // An eXIf chunk with orientation 6, after the header chunk.
        byte[] chunk = Convert.FromHexString("0000001a655849664d4d002a00000008000101120003000000010006000000000000d6674b69");
        byte[] png = [.. stored[..33], .. chunk, .. stored[33..]];

        Assert.Equal((3, 2), ImageDecoder.Measure(png));
        Assert.Equal([3, 0, 4, 1, 5, 2], Decode(png, new(3, 2, 1)));
    }

    [Fact]
    public void A_large_JPEG_decoded_at_a_fraction_of_its_size_is_close_to_the_PNG()
    {
        static SKColor Smooth(int y, int x) => new((byte)(y / 2), (byte)(x / 3), 90);
        byte[] fast = Decode(TestImages.Encode(480, 640, Smooth, jpeg: true), new(24, 32, 3));
        Assert.InRange(fast.Zip(Decode(TestImages.Encode(480, 640, Smooth), new(24, 32, 3)), static (a, b) => Math.Abs(a - b)).Max(), 0, 3);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Truncated_images_are_refused(bool jpeg)
    {
        byte[] whole = TestImages.Encode(64, 64, Pattern, jpeg);
        foreach (int length in (int[])[0, 5, 40, whole.Length / 2, whole.Length * 9 / 10])
        {
            Assert.Throws<InvalidDataException>(() => Decode(whole[..length], new(8, 8, 3)));
        }
    }

    [Fact]
    public void An_image_above_the_limit_is_refused_from_its_header()
    {
        byte[] jpeg = TestImages.Encode(8, 8, Pattern, jpeg: true);
        int size = jpeg.AsSpan().IndexOf((ReadOnlySpan<byte>)[0xFF, 0xC0]) + 5;
        BinaryPrimitives.WriteUInt32BigEndian(jpeg.AsSpan(size), (20_000 << 16) | 30_000);
        Assert.Contains("30000×20000", Assert.Throws<InvalidDataException>(() => ImageDecoder.Measure(jpeg)).Message);
    }

    private static SKColor Pattern(int y, int x) => new((byte)((7 * x) + (13 * y * y)), (byte)((x * x) + (3 * y)), (byte)(31 * x * y));

    private static byte[] Decode(byte[] encoded, ImageShape shape)
    {
        var pixels = new byte[shape.Length];
        ImageDecoder.Decode(encoded, shape, pixels);
        return pixels;
    }
}
