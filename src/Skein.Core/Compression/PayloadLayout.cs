using Skein.Core.Compression.Codecs;

namespace Skein.Core.Compression;

/// <summary>
/// Exposes the layout of the fp16 and random-k payloads. An all-reduce sums the values inside these payloads directly, without decoding
/// them.
/// </summary>
internal static class PayloadLayout
{
    /// <summary>The bytes before the values in a random-k payload.</summary>
    public const int RandomKHead = RandomKCodec.HeaderLength;

    /// <inheritdoc cref="Float16Codec.Scales"/>
    public static Span<float> Float16Scales(Span<byte> payload, int count) => Float16Codec.Scales(payload, count);

    /// <inheritdoc cref="Float16Codec.Values"/>
    public static Span<Half> Float16Values(Span<byte> payload, int count) => Float16Codec.Values(payload, count);

    /// <inheritdoc cref="Float16Codec.Measure"/>
    public static void MeasureFloat16(ReadOnlySpan<float> values, Span<float> scales) => Float16Codec.Measure(values, scales);

    /// <inheritdoc cref="Float16Codec.Narrow"/>
    public static void NarrowFloat16(ReadOnlySpan<float> values, ReadOnlySpan<float> scales, Span<Half> narrow) =>
        Float16Codec.Narrow(values, scales, narrow);
}
