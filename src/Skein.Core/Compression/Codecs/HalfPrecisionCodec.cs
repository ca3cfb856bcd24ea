using System.Numerics;
using System.Numerics.Tensors;
using Skein.Core.Numerics;
using Skein.Training.Compression;

namespace Skein.Core.Compression.Codecs;

/// <summary>The base of the <c>fp16</c> and <c>bf16</c> codecs, which encode every value in 16 bits and so halve the bytes.</summary>
/// <remarks>Values are processed in blocks that stay in the L1 cache between finding their largest magnitude and converting them.</remarks>
internal abstract class HalfPrecisionCodec : Codec
{
    private protected const int BlockSize = 2048;

    /// <summary>The bits of the largest magnitude that a payload may hold.</summary>
    private protected abstract ushort LargestBits { get; }

    public override int MaxEncodedLength(int count) => checked(HeaderLength(count) + (count * sizeof(ushort)));

    public override void Add(ReadOnlySpan<byte> payload, Span<float> sum)
    {
        CheckLength(payload, sum.Length);
        ReadOnlySpan<ushort> narrow = MemoryMarshal.Cast<byte, ushort>(payload[HeaderLength(sum.Length)..]);
        for (int start = 0, index = 0; start < narrow.Length; start += BlockSize, index++)
        {
            int count = Math.Min(BlockSize, narrow.Length - start);
            ReadOnlySpan<ushort> block = narrow.Slice(start, count);
            if (LargestMagnitude(block) > LargestBits)
            {
                throw InvalidPayload($"has a value beyond {LargestValue}, in element {start} or one of the next {count - 1}");
            }

            AddBlock(payload, index, block, sum.Slice(start, count));
        }
    }

    /// <summary>Returns the number of bytes of a payload before the values.</summary>
    private protected abstract int HeaderLength(int count);

    private protected abstract void AddBlock(ReadOnlySpan<byte> payload, int index, ReadOnlySpan<ushort> bits, Span<float> sum);

    /// <summary>
    /// Returns the bits of the largest magnitude. Without the sign bit, fp16 and bf16 values are ordered like their bits, and NaN is the
    /// largest.
    /// </summary>
    private static ushort LargestMagnitude(ReadOnlySpan<ushort> bits)
    {
        var magnitude = new Vector<ushort>(0x7FFF);
        Vector<ushort> max = Vector<ushort>.Zero;
        int i = 0;
        for (; i <= bits.Length - Vector<ushort>.Count; i += Vector<ushort>.Count)
        {
            max = Vector.Max(max, new Vector<ushort>(bits[i..]) & magnitude);
        }

        int largest = 0;
        for (int lane = 0; lane < Vector<ushort>.Count; lane++) largest = Math.Max(largest, max[lane]);
        for (; i < bits.Length; i++) largest = Math.Max(largest, bits[i] & 0x7FFF);
        return (ushort)largest;
    }
}

/// <summary>
/// Encodes values as fp16, after dividing each block of 2,048 by a power-of-two scale. The payload holds the scales, then the values. The
/// scale puts a block's largest magnitude in [2^14, 2^15), so neither that value nor an average over ranks overflows. Values down to 2^-28
/// times the largest keep fp16's full precision.
/// </summary>
internal sealed class Float16Codec : HalfPrecisionCodec
{
    private const int LargestExponent = 14;

    // Within these bounds, float32 can represent both the reciprocal of a scale and 2^15 times a scale.
    private const int SmallestScaleExponent = -126, LargestScaleExponent = 98;

    private protected override ushort LargestBits => BitConverter.HalfToUInt16Bits(Half.MaxValue);

    /// <summary>Returns the scales at the head of a payload for <paramref name="count"/> values.</summary>
    public static Span<float> Scales(Span<byte> payload, int count) =>
        MemoryMarshal.Cast<byte, float>(payload)[..CountBlocks(count, BlockSize)];

    /// <summary>Returns the values in a payload for <paramref name="count"/> of them.</summary>
    public static Span<Half> Values(Span<byte> payload, int count) =>
        MemoryMarshal.Cast<byte, Half>(payload[(CountBlocks(count, BlockSize) * sizeof(float))..]);

    /// <summary>
    /// Computes the smallest scale of each block that avoids overflow. A larger scale also works, but loses precision in small values.
    /// </summary>
    public static void Measure(ReadOnlySpan<float> values, Span<float> scales)
    {
        for (int index = 0; index < scales.Length; index++) scales[index] = ScaleFor(Block(values, index));
    }

    /// <summary>Divides each block by its given scale, and converts it to fp16.</summary>
    public static void Narrow(ReadOnlySpan<float> values, ReadOnlySpan<float> scales, Span<Half> narrow)
    {
        for (int index = 0; index < scales.Length; index++) NarrowBlock(values, index, scales[index], narrow);
    }

    public override string ToString() => "fp16";

    private protected override int HeaderLength(int count) => CountBlocks(count, BlockSize) * sizeof(float);

    protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
    {
        Span<float> scales = Scales(payload, values.Length);
        Span<Half> narrow = Values(payload, values.Length);
        for (int index = 0; index < scales.Length; index++)
        {
            scales[index] = ScaleFor(Block(values, index));
            NarrowBlock(values, index, scales[index], narrow);
        }

        return payload.Length;
    }

    private protected override void AddBlock(ReadOnlySpan<byte> payload, int index, ReadOnlySpan<ushort> bits, Span<float> sum)
    {
        float scale = MemoryMarshal.Read<float>(payload[(index * sizeof(float))..]);
        if (!(scale > 0 && scale <= PowerOfTwo(LargestScaleExponent)))
        {
            throw InvalidPayload($"has scale {scale} for block {index}; a scale must be positive and at most 2^{LargestScaleExponent}");
        }

        ReducedPrecision.Add(MemoryMarshal.Cast<ushort, Half>(bits), sum, scale);
    }

    private static ReadOnlySpan<float> Block(ReadOnlySpan<float> values, int index) =>
        values.Slice(index * BlockSize, Math.Min(BlockSize, values.Length - (index * BlockSize)));

    private static void NarrowBlock(ReadOnlySpan<float> values, int index, float scale, Span<Half> narrow) =>
        ReducedPrecision.Narrow(Block(values, index), narrow[(index * BlockSize)..], 1 / scale);

    private static float ScaleFor(ReadOnlySpan<float> block)
    {
        int exponent = (int)(BitConverter.SingleToUInt32Bits(TensorPrimitives.MaxMagnitude(block)) >> 23 & 0xFF) - 127;
        return PowerOfTwo(Math.Clamp(exponent - LargestExponent, SmallestScaleExponent, LargestScaleExponent));
    }

    private static float PowerOfTwo(int exponent) => BitConverter.Int32BitsToSingle((exponent + 127) << 23);
}

/// <summary>Encodes values as bfloat16, which has float32's range and 8 bits of precision.</summary>
internal sealed class BFloat16Codec : HalfPrecisionCodec
{
    // The limit is rounded to bfloat16, just as a value at the limit is when it is encoded.
    private protected override ushort LargestBits => BitConverter.BFloat16ToUInt16Bits((BFloat16)LargestValue);

    public override string ToString() => "bf16";

    private protected override int HeaderLength(int count) => 0;

    protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
    {
        ReducedPrecision.Narrow(values, MemoryMarshal.Cast<byte, BFloat16>(payload));
        return payload.Length;
    }

    private protected override void AddBlock(ReadOnlySpan<byte> payload, int index, ReadOnlySpan<ushort> bits, Span<float> sum) =>
        ReducedPrecision.Add(MemoryMarshal.Cast<ushort, BFloat16>(bits), sum);
}
