using System.Buffers;
using System.Numerics.Tensors;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// QSGD (Alistarh et al. 2017): unbiased stochastic quantization. Every value is rounded up or down to a multiple of its block's scale, at
/// random, so that its expectation is the value itself. The scale maps the block's largest magnitude to the level 2^(bits-1) - 1, as in the
/// paper's experiments.
/// </summary>
/// <remarks>
/// A level has 2 to 8 bits, including its sign. The payload is one byte that names the levels' encoding, the scales, and the levels. The
/// levels are bit-packed, or in a <see cref="PrefixCode"/> if that is shorter.
/// </remarks>
internal sealed class QsgdCodec(int bits, long seed) : LevelCodec
{
    private const byte Fixed = 0;
    private const byte Elias = 1;
    private const byte Rice = 2;

    private readonly int largestLevel = (1 << (bits - 1)) - 1;

    public override bool HasFixedLength => false;

    public override bool IsUnbiased => true;

    public override int MaxEncodedLength(int count) =>
        checked(1 + ScaleBytes(count) + PackedBits.Length(count, bits));

    public override string ToString() => $"qsgd:{bits}";

    public override void Add(ReadOnlySpan<byte> payload, Span<float> sum)
    {
        int headerLength = 1 + ScaleBytes(sum.Length);
        if (payload.Length < headerLength)
        {
            throw InvalidPayload($"has {payload.Length} bytes, but {sum.Length} values need at least {headerLength}");
        }

        byte[] rented = ArrayPool<byte>.Shared.Rent(sum.Length);
        try
        {
            Span<sbyte> levels = MemoryMarshal.Cast<byte, sbyte>(rented.AsSpan(0, sum.Length));
            ReadLevels(payload[0], payload[headerLength..], levels);
            AddLevels(payload[1..], levels, sum);
        }
        finally
        {
            ArrayPool<byte>.Shared.Return(rented);
        }
    }

    protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
    {
        Span<float> scales = MemoryMarshal.Cast<byte, float>(payload[1..])[..CountBlocks(values.Length, BlockSize)];
        Span<byte> body = payload[(1 + (scales.Length * sizeof(float)))..];
        byte[] rented = ArrayPool<byte>.Shared.Rent(values.Length);
        try
        {
            Span<sbyte> levels = MemoryMarshal.Cast<byte, sbyte>(rented.AsSpan(0, values.Length));
            var random = new VectorRandom(seed, Position);
            for (int start = 0, block = 0; start < values.Length; start += BlockSize, block++)
            {
                int count = Math.Min(BlockSize, values.Length - start);
                scales[block] = Quantize(values.Slice(start, count), levels.Slice(start, count), ref random);
            }

            payload[0] = ChooseCode(levels);
            return payload.Length - body.Length + WriteLevels(payload[0], levels, body);
        }
        finally
        {
            ArrayPool<byte>.Shared.Return(rented);
        }
    }

    /// <summary>Rounds a block's values stochastically to levels, and returns the block's scale.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private float Quantize(ReadOnlySpan<float> values, Span<sbyte> levels, ref VectorRandom random)
    {
        float largest = Magnitude.FindLargest(values);
        if (largest < MinMagnitude)
        {
            levels.Clear();
            return 0;
        }

        float toLevel = largestLevel / largest;
        int i = 0;
        for (; i <= values.Length - Vector512<sbyte>.Count; i += Vector512<sbyte>.Count)
        {
            Vector512<short> low = Vector512.Narrow(DrawLevels(values[i..], ref random), DrawLevels(values[(i + 16)..], ref random));
            Vector512<short> high =
                Vector512.Narrow(DrawLevels(values[(i + 32)..], ref random), DrawLevels(values[(i + 48)..], ref random));
            Vector512.Narrow(low, high).CopyTo(levels[i..]);
        }

        Span<float> tail = stackalloc float[Vector512<float>.Count];
        for (; i < values.Length; i += tail.Length)
        {
            int count = Math.Min(tail.Length, values.Length - i);
            tail.Clear();
            values.Slice(i, count).CopyTo(tail);
            Vector512<int> drawn = DrawLevels(tail, ref random);
            for (int lane = 0; lane < count; lane++) levels[i + lane] = (sbyte)drawn[lane];
        }

        return largest / largestLevel;

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        Vector512<int> DrawLevels(ReadOnlySpan<float> from, ref VectorRandom source)
        {
            Vector512<int> level = Vector512.ConvertToInt32Native(Vector512.Floor((Vector512.Create(from) * toLevel) + source.Next()));
            // Floating-point rounding can push the sum one level beyond the range.
            return Vector512.Clamp(level, Vector512.Create(-largestLevel), Vector512.Create(largestLevel));
        }
    }

    /// <summary>Returns the encoding in which these levels are shortest.</summary>
    private byte ChooseCode(ReadOnlySpan<sbyte> levels)
    {
        long fixedBits = 8L * PackedBits.Length(levels.Length, bits);
        long eliasBits = PrefixCode.EliasGamma.CountBits(levels);
        bool allowsRice = largestLevel <= PrefixCode.Rice.LargestMagnitude;
        if (allowsRice && PrefixCode.Rice.CountBits(levels) < Math.Min(fixedBits, eliasBits)) return Rice;
        return eliasBits < fixedBits ? Elias : Fixed;
    }

    private int WriteLevels(byte code, ReadOnlySpan<sbyte> levels, Span<byte> body) => code switch
    {
        Elias => PrefixCode.EliasGamma.Write(levels, body),
        Rice => PrefixCode.Rice.Write(levels, body),
        _ => PackedBits.Write(levels, bits, largestLevel, body),
    };

    private void ReadLevels(byte code, ReadOnlySpan<byte> body, Span<sbyte> levels)
    {
        switch (code)
        {
            case Fixed:
                int length = PackedBits.Length(levels.Length, bits);
                if (body.Length != length)
                {
                    throw InvalidPayload($"has {body.Length} bytes of quantization levels, but {levels.Length} levels need {length}");
                }

                PackedBits.Read(body, bits, largestLevel, levels);
                break;
            case Elias:
                PrefixCode.EliasGamma.Read(body, levels);
                break;
            case Rice:
                PrefixCode.Rice.Read(body, levels);
                break;
            default:
                throw InvalidPayload($"uses the unknown level encoding {code}; check that all ranks run the same version of Skein");
        }

        if (levels.IsEmpty) return;
        sbyte min = TensorPrimitives.Min<sbyte>(levels), max = TensorPrimitives.Max<sbyte>(levels);
        if (min < -largestLevel || max > largestLevel)
        {
            throw InvalidPayload($"has levels from {min} to {max}, but the maximum magnitude is {largestLevel}");
        }
    }
}
