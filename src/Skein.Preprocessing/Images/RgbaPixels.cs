using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;

namespace Skein.Preprocessing.Images;

/// <summary>Converts pixels to and from the four bytes that <see cref="BilinearResize"/> takes.</summary>
internal static class RgbaPixels
{
    public const int Gray = 1, Rgb = 3, Rgba = 4;

    private const uint Opaque = 0xFF000000;

    /// <summary>Converts gray or RGB pixels, or RGBA pixels that are not premultiplied, which are put on white.</summary>
    public static void Expand(ReadOnlySpan<byte> pixels, int channels, Span<byte> rgba)
    {
        int step = channels == Gray ? 0 : 1;
        for (int from = 0, to = 0; from < pixels.Length; from += channels, to += Rgba)
        {
            bool isPlain = channels != Gray && from + Rgba <= pixels.Length && (channels == Rgb || pixels[from + Rgb] == byte.MaxValue);
            if (isPlain)
            {
                MemoryMarshal.Write(rgba[to..], MemoryMarshal.Read<uint>(pixels[from..]) | Opaque);
                continue;
            }

            rgba[to + Rgb] = byte.MaxValue;
            byte alpha = channels == Rgba ? pixels[from + Rgb] : byte.MaxValue;
            for (int channel = 0; channel < Rgb; channel++) rgba[to + channel] = PutOnWhite(pixels[from + (channel * step)], alpha);
        }
    }

    /// <summary>Converts to gray or RGB pixels, without regard to alpha.</summary>
    public static void Reduce(ReadOnlySpan<byte> rgba, int channels, Span<byte> pixels)
    {
        int from = 0, to = 0;
        for (; channels == Rgb && to + Vector128<byte>.Count <= pixels.Length; from += 4 * Rgba, to += 4 * Rgb)
        {
            var four = Vector128.Create(rgba[from..]);
            Vector128.Shuffle(four, Vector128.Create((byte)0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0)).CopyTo(pixels[to..]);
        }

        for (; to < pixels.Length; from += Rgba, to += channels)
        {
            ReadOnlySpan<byte> color = rgba.Slice(from, Rgb);
            if (channels == Gray) pixels[to] = Luma(color);
            else color.CopyTo(pixels[to..]);
        }
    }

    /// <summary>Returns a color's gray by the weights of ITU-R BT.601.</summary>
    public static byte Luma(ReadOnlySpan<byte> rgb) => (byte)(((19595 * rgb[0]) + (38470 * rgb[1]) + (7471 * rgb[2]) + 32768) >> 16);

    // The first term is rounded as Skia rounds it when it decodes a training image.
    private static byte PutOnWhite(byte color, byte alpha) =>
        alpha == byte.MaxValue ? color : (byte)((((color * alpha) + 127) / 255) + byte.MaxValue - alpha);
}
