using System.Buffers.Binary;
using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Skein.Collectives.Reduction;

namespace Skein.Training.Compression.Codecs;

/// <summary>
/// Sends the values of largest magnitude (Aji and Heafield 2017), in binary16 beside a common scale, and the gaps between them in a
/// Golomb-Rice code (Rice 1979): about 3 bytes for each at one in a hundred.
/// </summary>
/// <param name="ratio">What part of the values is kept, above 0 to 1; at least one value is.</param>
/// <param name="warmupSteps">
/// Over so many payloads the ratio falls exponentially from a quarter (Lin et al. 2018, "Deep gradient compression",
/// section 3.3). 0 or more.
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
            // So small a scale has no reciprocal; what it would carry stays behind.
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

    public static int CountSelected(int count, double ratio) => count == 0 ? 0 : Math.Clamp((int)Math.Round(count * ratio), 1, count);

    /// <summary>Returns Rice's parameter for gaps that are geometrically distributed.</summary>
    private static int LowBits(int count, int selected) =>
        selected == 0 ? 0 : Math.Max(0, (int)Math.Ceiling(Math.Log2(Math.Log(2) * count / selected)));

    /// <summary>
    /// Returns the most bits of the gaps. They add up to at most the count, and so do their high parts to at most its high part.
    /// </summary>
    private static long MaxGapBits(int count, int selected)
    {
        int lowBits = LowBits(count, selected);
        // Fewer values than may be kept have more low bits each, but then not more in all.
        return (selected * (lowBits + 2L)) + (count >> lowBits) + 32;
    }
}
