using System.Buffers;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;
using static Skein.Preprocessing.Images.ResizeWeights;

namespace Skein.Preprocessing.Images;

/// <summary>The horizontal pass of <see cref="BilinearResize"/>, which reads every pixel and so takes most of its time.</summary>
internal static unsafe class RowResize
{
    // The kernels resize this many rows at once, which share their weights.
    private const int BlockRows = 4;

    // They load whole vectors, and so read up to this many bytes beyond a row.
    private const int Overrun = 16;

    private const int HalfBits = FractionBits / 2, CacheLine = 64;

    // A shuffle gives zero for this index on every processor.
    private const byte Zero = 0x80;

    /// <summary>Resizes rows of gray, RGB or RGBA pixels to RGBA. It may overwrite the weights.</summary>
    public static void Apply(ReadOnlySpan<byte> source, int rows, int channels, ResizeWeights weights, Span<uint> target)
    {
        int rowBytes = source.Length / rows;
        int safeRows = Math.Max(0, source.Length - Overrun) / rowBytes;
        byte[] padded = ArrayPool<byte>.Shared.Rent(rowBytes + Overrun);
        if (Avx2.IsSupported) SplitWeights(weights);
        fixed (byte* pixels = source, copy = padded)
        fixed (uint* resized = target[..(rows * weights.Count)])
        fixed (int* table = weights.Table)
        {
            var filter = new Filter(table, weights, channels);
            int row = 0;
            for (; row + BlockRows <= safeRows; row += BlockRows)
            {
                ResizeBlock(filter, pixels + (row * rowBytes), rowBytes, resized + (row * weights.Count), weights.Count);
            }

            // With strides of 0, a block is one row.
            for (; row < rows; row++)
            {
                source.Slice(row * rowBytes, rowBytes).CopyTo(padded);
                ResizeBlock(filter, copy, 0, resized + (row * weights.Count), 0);
            }
        }

        ArrayPool<byte>.Shared.Return(padded);
    }

    private static void ResizeBlock(in Filter filter, byte* source, nint sourceStride, uint* target, nint targetStride)
    {
        if (Avx2.IsSupported) ResizeWithAvx2(filter, source, sourceStride, target, targetStride);
        else ResizePortably(filter, source, sourceStride, target, targetStride);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void ResizePortably(in Filter filter, byte* source, nint stride, uint* target, nint targetStride)
    {
        Vector128<byte> widen = filter.Widen;
        int channels = filter.Channels;
        for (int* entry = filter.First; entry < filter.End; entry += filter.Stride, target++)
        {
            byte* pixel = source + (entry[0] * channels);
            Vector128<int> row0 = Vector128.Create(Rounding), row1 = row0, row2 = row0, row3 = row0;
            for (int* tap = entry + Header, end = tap + entry[1]; tap < end; tap++, pixel += channels)
            {
                var weight = Vector128.Create(*tap);
                row0 += Vector128.ShuffleNative(Vector128.Load(pixel), widen).AsInt32() * weight;
                row1 += Vector128.ShuffleNative(Vector128.Load(pixel + stride), widen).AsInt32() * weight;
                row2 += Vector128.ShuffleNative(Vector128.Load(pixel + (2 * stride)), widen).AsInt32() * weight;
                row3 += Vector128.ShuffleNative(Vector128.Load(pixel + (3 * stride)), widen).AsInt32() * weight;
            }

            Vector128<ushort> upper = Vector128.Narrow(row0 >> FractionBits, row1 >> FractionBits).AsUInt16();
            Vector128<ushort> lower = Vector128.Narrow(row2 >> FractionBits, row3 >> FractionBits).AsUInt16();
            var white = Vector128.Create((ushort)byte.MaxValue);
            Vector128<uint> pixels = Vector128.Narrow(Vector128.Min(upper, white), Vector128.Min(lower, white)).AsUInt32();
            target[0] = pixels[0];
            target[targetStride] = pixels[1];
            target[2 * targetStride] = pixels[2];
            target[3 * targetStride] = pixels[3];
        }
    }

    // Each half of a vector holds one row.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void ResizeWithAvx2(in Filter filter, byte* source, nint stride, uint* target, nint targetStride)
    {
        var firstPair = Vector256.Create(filter.Widen, filter.Widen);
        Vector256<byte> secondPair = firstPair + Vector256.Create((byte)(2 * filter.Channels));
        nint step = TapGroup * filter.Channels;
        nint lastRow = 3 * stride;
        for (int* entry = filter.First; entry < filter.End; entry += filter.Stride, target++)
        {
            nint offset = entry[0] * filter.Channels;
            byte* pixel = source + offset;

            // A large frame is not in the cache. These hints sweep the next block, and never fault.
            byte* ahead = source + (BlockRows * (stride + offset));
            Sse.Prefetch1(ahead);
            Sse.Prefetch1(ahead + CacheLine);
            Vector256<int> upperLow = Vector256.Create(Rounding), lowerLow = upperLow;
            Vector256<int> upperHigh = Vector256<int>.Zero, lowerHigh = upperHigh;
            for (int* tap = entry + Header, end = tap + entry[1]; tap < end; tap += TapGroup, pixel += step)
            {
                var upper = Vector256.Create(Vector128.Load(pixel), Vector128.Load(pixel + stride));
                var lower = Vector256.Create(Vector128.Load(pixel + (2 * stride)), Vector128.Load(pixel + lastRow));
                Vector256<short> low = Vector256.Create(tap[0]).AsInt16();
                Vector256<short> high = Vector256.Create(tap[1]).AsInt16();
                AddPair(Avx2.Shuffle(upper, firstPair), low, high, ref upperLow, ref upperHigh);
                AddPair(Avx2.Shuffle(lower, firstPair), low, high, ref lowerLow, ref lowerHigh);
                low = Vector256.Create(tap[2]).AsInt16();
                high = Vector256.Create(tap[3]).AsInt16();
                AddPair(Avx2.Shuffle(upper, secondPair), low, high, ref upperLow, ref upperHigh);
                AddPair(Avx2.Shuffle(lower, secondPair), low, high, ref lowerLow, ref lowerHigh);
            }

            Vector256<int> upperSum = (upperHigh << HalfBits) + upperLow;
            Vector256<int> lowerSum = (lowerHigh << HalfBits) + lowerLow;
            Vector256<short> shades = Avx2.PackSignedSaturate(upperSum >> FractionBits, lowerSum >> FractionBits);
            Vector256<uint> pixels = Avx2.PackUnsignedSaturate(shades, shades).AsUInt32();
            Vector128<uint> oddRows = pixels.GetUpper();
            target[0] = pixels[0];
            target[targetStride] = oddRows[0];
            target[2 * targetStride] = pixels[1];
            target[3 * targetStride] = oddRows[1];
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static void AddPair(
        Vector256<byte> pair, Vector256<short> low, Vector256<short> high, ref Vector256<int> lowSum, ref Vector256<int> highSum)
    {
        lowSum += Avx2.MultiplyAddAdjacent(pair.AsInt16(), low);
        highSum += Avx2.MultiplyAddAdjacent(pair.AsInt16(), high);
    }

    // AVX2 multiplies pairs of 16-bit numbers fastest. Two weights therefore become their two low halves and their two high halves,
    // whose sums combine to the same bits.
    private static void SplitWeights(ResizeWeights weights)
    {
        const int LowBits = (1 << HalfBits) - 1;
        for (int pixel = 0; pixel < weights.Count; pixel++)
        {
            Span<int> entry = weights.Table.Slice(pixel * weights.Stride, weights.Stride);
            for (int tap = Header; tap < entry.Length; tap += 2)
            {
                int first = entry[tap];
                int second = entry[tap + 1];
                entry[tap] = (first & LowBits) | ((second & LowBits) << 16);
                entry[tap + 1] = (first >> HalfBits) | ((second >> HalfBits) << 16);
            }
        }
    }

    // Gives each channel 32 bits. With AVX2, their upper half holds the same channel of the next pixel.
    private static Vector128<byte> CreateShuffle(int channels)
    {
        Span<byte> indices = stackalloc byte[Vector128<byte>.Count];
        indices.Fill(Zero);
        for (int channel = 0; channel < Math.Max(channels, RgbaPixels.Rgb); channel++)
        {
            indices[sizeof(int) * channel] = (byte)(channel % channels);
            if (Avx2.IsSupported) indices[(sizeof(int) * channel) + sizeof(short)] = (byte)(channels + (channel % channels));
        }

        return Vector128.Create<byte>(indices);
    }

    /// <summary>The pinned weights, and the layout of the pixels.</summary>
    private readonly struct Filter(int* table, ResizeWeights weights, int channels)
    {
        public int* First { get; } = table;

        public int* End { get; } = table + weights.Table.Length;

        public int Stride { get; } = weights.Stride;

        public int Channels { get; } = channels;

        public Vector128<byte> Widen { get; } = CreateShuffle(channels);
    }
}
