using System.Numerics;
using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Searches a checkpoint's copy in host memory for NaN and infinity, so that no GPU has to wait for the answer.</summary>
internal static unsafe class NonFiniteScan
{
    private const int ChunkBytes = 1 << 20;

    /// <summary>Returns whether the bytes of a tensor hold a NaN, or an infinity that is not allowed.</summary>
    public static bool ContainsNonFinite(byte* values, long bytes, ScalarType type, bool allowsInfinity)
    {
        for (long offset = 0; offset < bytes; offset += ChunkBytes)
        {
            var chunk = new ReadOnlySpan<byte>(values + offset, (int)Math.Min(ChunkBytes, bytes - offset));
            bool isFound = type switch
            {
                ScalarType.Float16 => ContainsNonFinite<ushort>(chunk, infinity: 0x7C00, allowsInfinity),
                ScalarType.BFloat16 => ContainsNonFinite<ushort>(chunk, infinity: 0x7F80, allowsInfinity),
                ScalarType.Float32 => ContainsNonFinite<uint>(chunk, infinity: 0x7F80_0000, allowsInfinity),
                ScalarType.Float64 => ContainsNonFinite<ulong>(chunk, infinity: 0x7FF0_0000_0000_0000, allowsInfinity),
                _ => false,
            };
            if (isFound) return true;
        }

        return false;
    }

    // Apart from the sign, the bits of every NaN are a larger integer than those of infinity.
    private static bool ContainsNonFinite<T>(ReadOnlySpan<byte> chunk, T infinity, bool allowsInfinity)
        where T : unmanaged, IBinaryInteger<T>
    {
        ReadOnlySpan<T> bits = MemoryMarshal.Cast<byte, T>(chunk);
        T lowest = allowsInfinity ? infinity + T.One : infinity;
        T highest = T.AllBitsSet >>> 1;
        T sign = ~highest;
        return bits.ContainsAnyInRange(lowest, highest) || bits.ContainsAnyInRange(sign | lowest, sign | highest);
    }
}
