using System.Buffers;

namespace Skein.Preprocessing.Images;

/// <summary>The fixed-point weights of <see cref="BilinearResize"/> for consecutive new pixels along one axis.</summary>
internal readonly struct ResizeWeights : IDisposable
{
    public const int FractionBits = 22;

    /// <summary>The start of every sum, so that dropping its fraction rounds it.</summary>
    public const int Rounding = 1 << (FractionBits - 1);

    /// <summary>Each pixel's weights are followed by zeros up to a multiple of this.</summary>
    public const int TapGroup = 4;

    /// <summary>An entry of <see cref="Table"/> has the first old pixel and the number of weights before the weights.</summary>
    public const int Header = 2;

    private readonly int[] table;

    /// <summary>Computes the weights of <paramref name="count"/> new pixels, starting at <paramref name="first"/>.</summary>
    public ResizeWeights(int length, int newLength, int first, int count)
    {
        double scale = (double)length / newLength;
        double radius = Math.Max(1, scale);
        Stride = Header + (2 * (int)Math.Ceiling(radius)) + TapGroup;
        Count = count;
        table = ArrayPool<int>.Shared.Rent(count * Stride);
        Table.Clear();
        var triangle = new double[Stride];
        for (int i = 0; i < count; i++) Weigh((first + i + 0.5) * scale, radius, length, triangle, table.AsSpan(i * Stride, Stride));
    }

    public int Count { get; }

    /// <summary>The length of an entry.</summary>
    public int Stride { get; }

    public Span<int> Table => table.AsSpan(0, Count * Stride);

    public int FirstOf(int pixel) => table[pixel * Stride];

    public ReadOnlySpan<int> WeightsOf(int pixel) => table.AsSpan((pixel * Stride) + Header, table[(pixel * Stride) + 1]);

    public void Dispose() => ArrayPool<int>.Shared.Return(table);

    private static void Weigh(double center, double radius, int length, Span<double> triangle, Span<int> entry)
    {
        int first = Math.Max(0, (int)(center - radius + 0.5));
        int count = Math.Min(length, (int)(center + radius + 0.5)) - first;
        entry[0] = first;
        entry[1] = count;
        double total = 0;
        for (int k = 0; k < count; k++)
        {
            double height = 1 - (Math.Abs(first + k + 0.5 - center) / radius);
            triangle[k] = height > 0 ? height : 0;
            total += triangle[k];
        }

        for (int k = 0; k < count; k++) entry[Header + k] = (int)((triangle[k] / total * (1 << FractionBits)) + 0.5);
    }
}
