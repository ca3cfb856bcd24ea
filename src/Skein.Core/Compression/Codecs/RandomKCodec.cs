using System.Buffers.Binary;
using Skein.Core.Numerics;
using Skein.Training.Compression;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// Random-k sparsification (Stich et al. 2018, "Sparsified SGD with memory"): splits the vector into k equal ranges ("strata"), and sends
/// one random value from each. Ranks with the same seed and position draw the same indices, so an all-reduce can sum their payloads
/// directly.
/// </summary>
/// <param name="ratio">The fraction of the values to send, in (0, 1]. At least one value is sent.</param>
/// <param name="seed">The seed from which the indices are drawn.</param>
internal sealed class RandomKCodec(double ratio, long seed) : Codec
{
    /// <summary>The length of the payload's header: the seed and the position, from which the receiver draws the same indices.</summary>
    public const int HeaderLength = 2 * sizeof(long);

    public override int MaxEncodedLength(int count) => checked(HeaderLength + (TopKCodec.CountSelected(count, ratio) * sizeof(float)));

    public override string ToString() => $"randomk:{ratio}";

    public override void Add(ReadOnlySpan<byte> payload, Span<float> sum)
    {
        CheckLength(payload, sum.Length);
        var random = new SplitMix64(
            BinaryPrimitives.ReadInt64LittleEndian(payload), BinaryPrimitives.ReadInt64LittleEndian(payload[sizeof(long)..]));
        ReadOnlySpan<float> values = MemoryMarshal.Cast<byte, float>(payload[HeaderLength..]);
        for (int i = 0; i < values.Length; i++)
        {
            int index = DrawIndex(i, values.Length, sum.Length, ref random);
            if (!(MathF.Abs(values[i]) <= LargestValue)) throw InvalidPayload($"has value {values[i]} at index {index}");
            sum[index] += values[i];
        }
    }

    protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
    {
        BinaryPrimitives.WriteInt64LittleEndian(payload, seed);
        BinaryPrimitives.WriteInt64LittleEndian(payload[sizeof(long)..], Position);
        var random = new SplitMix64(seed, Position);
        Span<float> selected = MemoryMarshal.Cast<byte, float>(payload[HeaderLength..]);
        for (int i = 0; i < selected.Length; i++) selected[i] = values[DrawIndex(i, selected.Length, values.Length, ref random)];
        return payload.Length;
    }

    private static int DrawIndex(int stratum, int strata, int count, ref SplitMix64 random)
    {
        int start = (int)((long)stratum * count / strata);
        int end = (int)((long)(stratum + 1) * count / strata);
        return start + random.Next(end - start);
    }
}
