using System.Buffers;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;

namespace Skein.Data.Images;

/// <summary>
/// Resizes RGBA pixels with an antialiased triangle filter, as Pillow's <c>BILINEAR</c> and PyTorch's <c>antialias=True</c> do. Skia's own
/// filters differ between its versions, and a model must see the same pixels in every program; integer arithmetic makes them so.
/// </summary>
internal static class BilinearResize
{
    private const int FractionBits = 22;

    // Between the two passes, an image has its old height and its new width. A tall one is resized in strips of this many pixels.
    private const int StripPixels = 1 << 22;

    public static void Apply(ReadOnlySpan<byte> source, int height, int width, Span<byte> target, int newHeight, int newWidth)
    {
        if (height == newHeight && width == newWidth)
        {
            source.CopyTo(target);
            return;
        }

        int stripWidth = Math.Clamp(StripPixels / height, 1, newWidth);
        uint[] between = ArrayPool<uint>.Shared.Rent(height * stripWidth);
        for (int left = 0; left < newWidth; left += stripWidth)
        {
            int columns = Math.Min(stripWidth, newWidth - left);
            Span<uint> strip = MemoryMarshal.Cast<byte, uint>(target)[left..];
            ResizeRows(MemoryMarshal.Cast<byte, uint>(source), height, new(width, newWidth, left, columns), between, stride: height);
            ResizeRows(between, columns, new(height, newHeight, 0, newHeight), strip, stride: newWidth);
        }

        ArrayPool<uint>.Shared.Return(between);
    }

    // Writes the result transposed, so that a second call resizes the other axis and transposes it back.
    private static void ResizeRows(ReadOnlySpan<uint> source, int rows, Axis axis, Span<uint> target, int stride)
    {
        (int length, int newLength, int first, int count) = axis;
        double scale = (double)length / newLength, radius = Math.Max(1, scale);
        int most = (2 * (int)Math.Ceiling(radius)) + 1;
        int[] table = ArrayPool<int>.Shared.Rent(count * (most + 2));
        for (int i = 0; i < count; i++) Weigh((first + i + 0.5) * scale, radius, length, table.AsSpan(i * (most + 2), most + 2));
        for (int row = 0; row < rows; row++)
        {
            for (int i = 0, entry = 0; i < count; i++, entry += most + 2)
            {
                ReadOnlySpan<int> weights = table.AsSpan(entry + 2, table[entry + 1]);
                ReadOnlySpan<uint> pixels = source.Slice((row * length) + table[entry], weights.Length);
                Vector128<int> sum = Vector128.Create(1 << (FractionBits - 1));
                for (int k = 0; k < weights.Length; k++) sum += Widen(pixels[k]) * weights[k];
                target[(i * stride) + row] = Narrow(Vector128.Min(sum >> FractionBits, Vector128.Create(255)));
            }
        }

        ArrayPool<int>.Shared.Return(table);
    }

    // An entry is the first pixel, the number of pixels, and their weights.
    private static void Weigh(double center, double radius, int length, Span<int> entry)
    {
        int first = Math.Max(0, (int)(center - radius + 0.5)), count = Math.Min(length, (int)(center + radius + 0.5)) - first;
        (entry[0], entry[1]) = (first, count);
        double total = 0;
        for (int k = 0; k < count; k++) total += Triangle(k);
        for (int k = 0; k < count; k++) entry[k + 2] = (int)((Triangle(k) / total * (1 << FractionBits)) + 0.5);

        double Triangle(int k) => Math.Max(0, 1 - (Math.Abs(first + k + 0.5 - center) / radius));
    }

    private static Vector128<int> Widen(uint pixel) =>
        Vector128.WidenLower(Vector128.WidenLower(Vector128.CreateScalarUnsafe(pixel).AsByte())).AsInt32();

    private static uint Narrow(Vector128<int> channels) =>
        Vector128.Shuffle(channels.AsByte(), Vector128.Create(0x0C080400u).AsByte()).AsUInt32().ToScalar();

    /// <summary>The old and new length of an axis, and the range of new pixels to compute.</summary>
    private readonly record struct Axis(int Length, int NewLength, int First, int Count);
}
