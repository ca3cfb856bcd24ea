using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// Symmetric 8-bit quantization with one scale for each block: every value is rounded to an integer from -127 to 127 times the scale
/// (Dettmers 2016, "8-bit approximations for parallelism in deep learning", with linear levels). It sends a quarter of the bytes.
/// </summary>
internal sealed class Int8Codec : LevelCodec
{
    private const float Levels = 127;

    public override int MaxEncodedLength(int count) => checked(ScaleBytes(count) + count);

    public override string ToString() => "int8";

    public override void Add(ReadOnlySpan<byte> payload, Span<float> sum)
    {
        CheckLength(payload, sum.Length);
        AddLevels(payload, MemoryMarshal.Cast<byte, sbyte>(payload[ScaleBytes(sum.Length)..]), sum);
    }

    protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
    {
        Span<float> scales = MemoryMarshal.Cast<byte, float>(payload)[..CountBlocks(values.Length, BlockSize)];
        Span<sbyte> levels = MemoryMarshal.Cast<byte, sbyte>(payload[(scales.Length * sizeof(float))..]);
        for (int start = 0, block = 0; start < values.Length; start += BlockSize, block++)
        {
            int count = Math.Min(BlockSize, values.Length - start);
            scales[block] = Quantize(values.Slice(start, count), levels.Slice(start, count));
        }

        return payload.Length;
    }

    /// <summary>Rounds a block's values to the nearest levels, and returns the block's scale.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static float Quantize(ReadOnlySpan<float> values, Span<sbyte> levels)
    {
        float largest = Magnitude.FindLargest(values);
        if (largest < MinMagnitude)
        {
            levels.Clear();
            return 0;
        }

        float toLevel = Levels / largest;
        int i = 0;
        for (; i <= values.Length - Vector512<sbyte>.Count; i += Vector512<sbyte>.Count)
        {
            Vector512<short> low = Vector512.Narrow(QuantizeAt(values, i), QuantizeAt(values, i + 16));
            Vector512<short> high = Vector512.Narrow(QuantizeAt(values, i + 32), QuantizeAt(values, i + 48));
            Vector512.Narrow(low, high).CopyTo(levels[i..]);
        }

        for (; i < values.Length; i++) levels[i] = (sbyte)MathF.Round(values[i] * toLevel);
        return largest / Levels;

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        Vector512<int> QuantizeAt(ReadOnlySpan<float> from, int index) =>
            Vector512.ConvertToInt32Native(Vector512.Round(Vector512.Create(from[index..]) * toLevel));
    }
}
