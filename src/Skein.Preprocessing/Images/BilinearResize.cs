using System.Buffers;
using System.Numerics;
using System.Runtime.InteropServices;
using Skein.Data.Images;
using static Skein.Preprocessing.Images.RgbaPixels;

namespace Skein.Preprocessing.Images;

/// <summary>
/// Resizes pixels with an antialiased triangle filter, as Pillow's <c>BILINEAR</c> and PyTorch's <c>antialias=True</c> do. Skia's own
/// filters differ between its versions, and a model must see the same pixels in every program; integer arithmetic makes them so.
/// </summary>
internal static class BilinearResize
{
    // Between the two passes, an image has its old height and its new width. A tall one is resized in strips of this many pixels.
    private const int StripPixels = 1 << 22;

    /// <summary>Resizes RGBA pixels.</summary>
    public static void Apply(ReadOnlySpan<byte> source, int height, int width, Span<byte> target, int newHeight, int newWidth)
    {
        if (height == newHeight && width == newWidth) source.CopyTo(target);
        else ResizeToRgba(source[..(height * width * Rgba)], height, width, target, newHeight, newWidth);
    }

    /// <summary>Converts an image to a model's input, with the same result as decoding a lossless file of it.</summary>
    /// <param name="source">Gray or RGB pixels, or RGBA pixels whose alpha is ignored.</param>
    /// <param name="height">Its number of rows.</param>
    /// <param name="width">Its number of columns.</param>
    /// <param name="range">The model's range, or null.</param>
    /// <param name="target">Receives gray or RGB pixels, depending on its length.</param>
    /// <param name="newHeight">Its number of rows.</param>
    /// <param name="newWidth">Its number of columns.</param>
    public static void Fit(
        ReadOnlySpan<byte> source, int height, int width, PixelRange? range, Span<byte> target, int newHeight, int newWidth)
    {
        byte[] resized = ArrayPool<byte>.Shared.Rent(newHeight * newWidth * Rgba);
        if (range is { IncludesBytes: true })
        {
            byte[] rented = ArrayPool<byte>.Shared.Rent(checked(height * width * Rgba));
            Span<byte> mapped = rented.AsSpan(0, height * width * Rgba);
            if (source.Length == mapped.Length) source.CopyTo(mapped);
            else Expand(source, source.Length / (height * width), mapped);
            range.MapColors(mapped);
            ResizeToRgba(mapped, height, width, resized, newHeight, newWidth);
            ArrayPool<byte>.Shared.Return(rented);
        }
        else
        {
            ResizeToRgba(source, height, width, resized, newHeight, newWidth);
        }

        Reduce(resized, target.Length / (newHeight * newWidth), target);
        ArrayPool<byte>.Shared.Return(resized);
    }

    private static void ResizeToRgba(ReadOnlySpan<byte> source, int height, int width, Span<byte> target, int newHeight, int newWidth)
    {
        int channels = source.Length / (height * width);
        int stripWidth = Math.Clamp(StripPixels / height, 1, newWidth);
        uint[] between = ArrayPool<uint>.Shared.Rent((height * stripWidth) + Vector<uint>.Count);
        using var down = new ResizeWeights(height, newHeight, 0, newHeight);
        for (int left = 0; left < newWidth; left += stripWidth)
        {
            int columns = Math.Min(stripWidth, newWidth - left);
            using var across = new ResizeWeights(width, newWidth, left, columns);
            RowResize.Apply(source, height, channels, across, between);
            for (int row = 0; row < newHeight; row++)
            {
                Span<uint> blended = MemoryMarshal.Cast<byte, uint>(target).Slice((row * newWidth) + left, columns);
                BlendRows(between.AsSpan(down.FirstOf(row) * columns), down.WeightsOf(row), blended);
            }
        }

        ArrayPool<uint>.Shared.Return(between);
    }

    // The rows are as long as the target, and at least one vector follows the last.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void BlendRows(ReadOnlySpan<uint> rows, ReadOnlySpan<int> weights, Span<uint> target)
    {
        var white = new Vector<uint>(byte.MaxValue);
        for (int x = 0; x < target.Length; x += Vector<uint>.Count)
        {
            Vector<uint> red = new(ResizeWeights.Rounding), green = red, blue = red, alpha = red;
            for (int row = 0, at = x; row < weights.Length; row++, at += target.Length)
            {
                var pixels = new Vector<uint>(rows.Slice(at, Vector<uint>.Count));
                var weight = new Vector<uint>((uint)weights[row]);
                red += (pixels & white) * weight;
                green += ((pixels >> 8) & white) * weight;
                blue += ((pixels >> 16) & white) * weight;
                alpha += (pixels >> 24) * weight;
            }

            Vector<uint> blended = ToShade(red) | (ToShade(green) << 8) | (ToShade(blue) << 16) | (ToShade(alpha) << 24);
            if (blended.TryCopyTo(target[x..])) continue;
            for (int lane = 0; x + lane < target.Length; lane++) target[x + lane] = blended[lane];
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<uint> ToShade(Vector<uint> sum) => Vector.Min(sum >> ResizeWeights.FractionBits, new(byte.MaxValue));
}
