using System.Buffers.Binary;
using System.Numerics.Tensors;
using Skein.Core.Numerics;
using Skein.Training.Compression;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// Top-k sparsification (Aji and Heafield 2017): sends only the values of largest magnitude. The payload holds their count, one scale, the
/// scaled values in fp16, and the gaps between their indices in a Golomb-Rice code (Rice 1979). At a ratio of 0.01, each selected value
/// costs about 3 bytes.
/// </summary>
/// <param name="ratio">The fraction of the values to send, in (0, 1]. At least one value is sent.</param>
/// <param name="warmupSteps">
/// The number of payloads over which the fraction decays exponentially from 0.25 to the ratio (Lin et al. 2018, "Deep gradient
/// compression", section 3.3). 0 or more.
/// </param>
internal sealed class TopKCodec(double ratio, int warmupSteps = 0) : Codec
{
    private const double WarmupRatio = 0.25;
    private const int HeaderLength = sizeof(int) + sizeof(float);

    public override bool HasFixedLength => false;

    public override int MaxEncodedLength(int count)
    {
        int selected = CountSelected(count, warmupSteps > 0 ? Math.Max(ratio, WarmupRatio) : ratio);
        return checked((int)(HeaderLength + ((long)selected * sizeof(ushort)) + ((MaxGapBits(count, selected) + 7) / 8)));
    }

    public override string ToString() => $"topk:{ratio}";

    public override void Add(ReadOnlySpan<byte> payload, Span<float> sum)
    {
        if (payload.Length < HeaderLength) throw InvalidPayload($"has {payload.Length} bytes; at least {HeaderLength} are needed");
        int selected = BinaryPrimitives.ReadInt32LittleEndian(payload);
        if (selected < 0 || selected > sum.Length || payload.Length - HeaderLength < (long)selected * sizeof(ushort))
        {
            throw InvalidPayload($"has {payload.Length} bytes and claims to keep {selected} of {sum.Length} values, which is inconsistent");
        }

        float scale = ReadScale(payload[sizeof(int)..], 0);
        ReadOnlySpan<Half> values = MemoryMarshal.Cast<byte, Half>(payload.Slice(HeaderLength, selected * sizeof(ushort)));
        var gaps = new BitReader(payload[(HeaderLength + (selected * sizeof(ushort)))..]);
        int lowBits = LowBits(sum.Length, selected);
        long index = -1;
        foreach (Half value in values)
        {
            index += 1 + gaps.ReadRice(lowBits);
            if (index >= sum.Length) throw InvalidPayload($"has index {index}, but there are only {sum.Length} values");
            if (!Half.IsFinite(value)) throw InvalidPayload($"has value {value} at index {index}");
            sum[(int)index] += (float)value * scale;
        }
    }

    protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
    {
        double currentRatio = Position < warmupSteps
            ? Math.Max(ratio, WarmupRatio * Math.Pow(ratio / WarmupRatio, (double)Position / warmupSteps))
            : ratio;
        using var largest = new TopKSelection(values, CountSelected(values.Length, currentRatio));
        ReadOnlySpan<int> indices = largest.Indices;
        Span<float> selected = largest.Values;
        float scale = selected.IsEmpty ? 0 : MathF.Abs(TensorPrimitives.MaxMagnitude<float>(selected));
        if (scale < LevelCodec.MinMagnitude)
        {
            // The scale's reciprocal would overflow, so send nothing. Error feedback keeps the values in the residual.
            indices = [];
            selected = [];
            scale = 0;
        }

        BinaryPrimitives.WriteInt32LittleEndian(payload, selected.Length);
        BinaryPrimitives.WriteSingleLittleEndian(payload[sizeof(int)..], scale);
        Span<byte> halves = payload.Slice(HeaderLength, selected.Length * sizeof(ushort));
        TensorPrimitives.Multiply(selected, 1 / scale, selected);
        ReducedPrecision.Narrow(selected, MemoryMarshal.Cast<byte, Half>(halves));

        var gaps = new BitWriter(payload[(HeaderLength + halves.Length)..]);
        int lowBits = LowBits(values.Length, selected.Length);
        int previousIndex = -1;
        foreach (int index in indices)
        {
            gaps.WriteRice((uint)(index - previousIndex - 1), lowBits);
            previousIndex = index;
        }

        gaps.Complete();
        return HeaderLength + halves.Length + gaps.Length;
    }

    /// <summary>Returns k, the number of values to send.</summary>
    public static int CountSelected(int count, double ratio) => count == 0 ? 0 : Math.Clamp((int)Math.Round(count * ratio), 1, count);

    /// <summary>Returns Rice's parameter for gaps that are geometrically distributed.</summary>
    private static int LowBits(int count, int selected) =>
        selected == 0 ? 0 : Math.Max(0, (int)Math.Ceiling(Math.Log2(Math.Log(2) * count / selected)));

    /// <summary>
    /// Returns an upper bound on the bits of the encoded gaps. The gaps add up to at most <paramref name="count"/>, so their unary high
    /// parts add up to at most the high part of <paramref name="count"/>.
    /// </summary>
    private static long MaxGapBits(int count, int selected)
    {
        int lowBits = LowBits(count, selected);
        // The bound also holds if fewer values are selected: each then has more low bits, but their total is no larger.
        return (selected * (lowBits + 2L)) + (count >> lowBits) + 32;
    }
}
