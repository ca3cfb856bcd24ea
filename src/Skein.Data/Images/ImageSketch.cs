using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images;

/// <summary>
/// An image's brightness in 8×8 cells, without its mean and scaled to a fixed norm. Noise, compression, size and exposure hardly change
/// it. Its values are integers, so that every host computes the same distances. That of a plain image is the default.
/// </summary>
[InlineArray(Side * Side)]
internal struct ImageSketch : IEquatable<ImageSketch>
{
    private const int Side = 8;

    // The squared distance of two sketches then fits into 16 bits, also after rounding.
    private const double Norm = 120;

    private sbyte first;

    /// <summary>Computes the sketch of pixels [height, width, channels].</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static ImageSketch Compute(ReadOnlySpan<byte> pixels, ImageShape shape)
    {
        Span<double> cells = stackalloc double[Side * Side];
        (int top, int left) = shape.KeepsProportions ? MeasurePadding(pixels, shape) : default;
        double total = 0;
        for (int cell = 0; cell < cells.Length; cell++)
        {
            cells[cell] = Average(pixels, shape, FindRange(cell / Side, shape.Height, top), FindRange(cell % Side, shape.Width, left));
            total += cells[cell];
        }

        double squares = 0;
        foreach (ref double cell in cells)
        {
            cell -= total / cells.Length;
            squares += cell * cell;
        }

        ImageSketch sketch = default;
        // Less than that is rounding.
        if (squares < 1) return sketch;
        double scale = Norm / Math.Sqrt(squares);
        for (int cell = 0; cell < cells.Length; cell++) sketch[cell] = (sbyte)Math.Round(cells[cell] * scale);
        return sketch;
    }

    /// <summary>Returns the squared Euclidean distance to another sketch.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public readonly int MeasureDistance(in ImageSketch other)
    {
        ReadOnlySpan<sbyte> own = this;
        ReadOnlySpan<sbyte> others = other;
        Vector128<short> sums = default;
        for (int at = 0; at < Side * Side; at += Vector128<sbyte>.Count)
        {
            var left = Vector128.Create(own[at..]);
            var right = Vector128.Create(others[at..]);
            Vector128<short> lower = Vector128.WidenLower(left) - Vector128.WidenLower(right);
            Vector128<short> upper = Vector128.WidenUpper(left) - Vector128.WidenUpper(right);
            sums += (lower * lower) + (upper * upper);
        }

        return Vector128.Sum(sums.AsUInt16());
    }

    public readonly bool Equals(ImageSketch other) => MeasureDistance(other) == 0;

    public override readonly bool Equals(object? obj) => obj is ImageSketch other && Equals(other);

    public override readonly int GetHashCode() => MemoryMarshal.Read<int>(MemoryMarshal.AsBytes((ReadOnlySpan<sbyte>)this));

    // Their padding would make all narrow images look alike.
    private static (int Top, int Left) MeasurePadding(ReadOnlySpan<byte> pixels, ImageShape shape)
    {
        int corner = Math.Max(0, pixels.IndexOfAnyExcept(InputCanvas.Padding)) / shape.Channels;
        (int top, int left) = Math.DivRem(corner, shape.Width);
        return (Widen(top, shape.Height), Widen(left, shape.Width));

        // The far side may have one more pixel of it.
        static int Widen(int margin, int side) => margin > 0 && 2 * (margin + 1) < side ? margin + 1 : 0;
    }

    // In an image with fewer pixels than cells, neighboring cells share a pixel.
    private static (int Start, int End) FindRange(int cell, int side, int margin)
    {
        int pixels = side - (2 * margin);
        int start = cell * pixels / Side;
        return (margin + start, margin + Math.Max(start + 1, (cell + 1) * pixels / Side));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static double Average(ReadOnlySpan<byte> pixels, ImageShape shape, (int Start, int End) rows, (int Start, int End) columns)
    {
        int length = (columns.End - columns.Start) * shape.Channels;
        long sum = 0;
        for (int y = rows.Start; y < rows.End; y++)
        {
            foreach (byte value in pixels.Slice(((y * shape.Width) + columns.Start) * shape.Channels, length)) sum += value;
        }

        return (double)sum / length / (rows.End - rows.Start);
    }
}
