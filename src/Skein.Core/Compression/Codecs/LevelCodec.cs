using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using Skein.Training.Compression;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// The base of the quantizing codecs, <c>int8</c> and <c>qsgd</c>. Every value becomes a small signed integer, its "level". Each block of
/// 512 values has one scale, and a value decodes as its level times that scale.
/// </summary>
/// <remarks>
/// The inner loops bypass the JIT's tiered compilation, whose unoptimized first tier is several times as slow, and can last for seconds on
/// a busy host.
/// </remarks>
internal abstract class LevelCodec : Codec
{
    private protected const int BlockSize = 512;

    /// <summary>
    /// A block whose largest magnitude is below this is encoded as zeros, because the reciprocal of its scale would overflow.
    /// </summary>
    public const float MinMagnitude = 1e-35f;

    /// <summary>Returns the number of bytes that the scales of <paramref name="count"/> values take.</summary>
    private protected static int ScaleBytes(int count) => CountBlocks(count, BlockSize) * sizeof(float);

    /// <summary>Adds every level times its block's scale to the sum.</summary>
    private protected void AddLevels(ReadOnlySpan<byte> scales, ReadOnlySpan<sbyte> levels, Span<float> sum)
    {
        for (int start = 0, block = 0; start < sum.Length; start += BlockSize, block++)
        {
            int count = Math.Min(BlockSize, sum.Length - start);
            AddBlock(levels.Slice(start, count), ReadScale(scales, block), sum.Slice(start, count));
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void AddBlock(ReadOnlySpan<sbyte> levels, float scale, Span<float> sum)
    {
        int i = 0;
        Vector512<float> factor = Vector512.Create(scale);
        for (; i <= levels.Length - Vector512<sbyte>.Count; i += Vector512<sbyte>.Count)
        {
            (Vector512<short> low, Vector512<short> high) = Vector512.Widen(Vector512.Create(levels[i..]));
            (Vector512<int> first, Vector512<int> second) = Vector512.Widen(low);
            (Vector512<int> third, Vector512<int> fourth) = Vector512.Widen(high);
            Accumulate(first, sum[i..]);
            Accumulate(second, sum[(i + 16)..]);
            Accumulate(third, sum[(i + 32)..]);
            Accumulate(fourth, sum[(i + 48)..]);
        }

        for (; i < levels.Length; i++) sum[i] = MathF.FusedMultiplyAdd(levels[i], scale, sum[i]);

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        void Accumulate(Vector512<int> level, Span<float> target) =>
            Vector512.FusedMultiplyAdd(Vector512.ConvertToSingle(level), factor, Vector512.Create<float>(target)).CopyTo(target);
    }
}
