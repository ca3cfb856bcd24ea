using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>The layout of an encoded row in float32: its class or standardized number, its features, and any weight.</summary>
internal sealed class RowFormat(TablePreprocessor preprocessor)
{
    private readonly int width = preprocessor.Width;
    private readonly bool hasClasses = preprocessor.Target.IsClassification, hasWeights = preprocessor.Target.IsWeighted;

    /// <summary>The number of values in a row.</summary>
    public int Stride => width + (hasWeights ? 2 : 1);

    public int Bytes => Stride * sizeof(float);

    /// <summary>Returns the memory of a batch, with the labels that <see cref="RowLabels"/> describes.</summary>
    public (Tensor Features, Tensor Labels) Allocate(int rows) =>
        (empty([rows, width], float32), hasWeights ? empty([rows, 2], float32) : empty([rows], hasClasses ? int64 : float32));

    /// <summary>Returns the rows of a contiguous batch: the inverse of <see cref="Unpack"/>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public float[] Pack(Tensor features, Tensor labels)
    {
        ReadOnlySpan<float> values = MemoryMarshal.Cast<byte, float>(features.bytes);
        ReadOnlySpan<float> numbers = MemoryMarshal.Cast<byte, float>(labels.bytes);
        ReadOnlySpan<long> classes = MemoryMarshal.Cast<byte, long>(labels.bytes);
        var rows = new float[labels.shape[0] * Stride];
        for (int place = 0; place * Stride < rows.Length; place++)
        {
            Span<float> row = rows.AsSpan(place * Stride, Stride);
            values.Slice(place * width, width).CopyTo(row[1..]);
            if (hasWeights) (row[0], row[^1]) = (numbers[2 * place], numbers[(2 * place) + 1]);
            else row[0] = hasClasses ? classes[place] : numbers[place];
        }

        return rows;
    }

    /// <summary>Copies a row to its place in the memory of a batch.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Unpack(ReadOnlySpan<float> row, int place, Span<float> features, Span<byte> labels)
    {
        row.Slice(1, width).CopyTo(features[(place * width)..]);
        Span<float> numbers = MemoryMarshal.Cast<byte, float>(labels);
        if (hasWeights) (numbers[2 * place], numbers[(2 * place) + 1]) = (row[0], row[^1]);
        else if (hasClasses) MemoryMarshal.Cast<byte, long>(labels)[place] = (long)row[0];
        else numbers[place] = row[0];
    }
}
