using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;

namespace Skein.Training.Replication;

/// <summary>
/// A hash of 64 bits, computed as fast as memory is read: the accumulators of XXH3 (Collet 2019), with a key that moves on with the place.
/// It keeps out accidents, not attackers.
/// </summary>
internal static class Fingerprint
{
    private const int BlockBytes = 128;
    private const ulong Odd = 0x9E3779B185EBCA87;

    /// <summary>The same on every machine.</summary>
    /// <param name="bytes">What is hashed.</param>
    /// <param name="seed">The hash of what comes before.</param>
    public static ulong Of(ReadOnlySpan<byte> bytes, ulong seed = 0)
    {
        Vector256<ulong> first = Vector256.Create(seed), second = first, third = first, fourth = first;
        Vector256<ulong> key = Vector256.Create(0x1CAD21F72C81017CUL, 0xDB979083E96DD4DEUL, 0x78E5C0CC4EE679CBUL, 0x2172FFCC7DD05A82UL);
        Vector256<ulong> step = Vector256.Create(Odd);
        ReadOnlySpan<byte> blocks = bytes[..(bytes.Length / BlockBytes * BlockBytes)];
        ReadOnlySpan<Vector256<ulong>> words = MemoryMarshal.Cast<byte, Vector256<ulong>>(blocks);
        for (int i = 0; i < words.Length; i += 4)
        {
            first = Add(first, words[i], key);
            second = Add(second, words[i + 1], ~key);
            third = Add(third, words[i + 2], key + step);
            fourth = Add(fourth, words[i + 3], ~(key + step));
            key += step + step;
        }

        ulong hash = Mix(seed ^ (ulong)bytes.Length);
        foreach (Vector256<ulong> lanes in (ReadOnlySpan<Vector256<ulong>>)[first, second, third, fourth])
        {
            for (int lane = 0; lane < Vector256<ulong>.Count; lane++) hash = Mix(hash ^ lanes[lane]);
        }

        foreach (byte rest in bytes[blocks.Length..]) hash = Mix(hash ^ rest);
        return hash;
    }

    // The word itself is added beside the product, which may be zero whatever it is.
    private static Vector256<ulong> Add(Vector256<ulong> sum, Vector256<ulong> word, Vector256<ulong> key)
    {
        Vector256<ulong> mixed = word ^ key;
        Vector256<ulong> high = mixed >>> 32;
        Vector256<ulong> product = Avx2.IsSupported
            ? Avx2.Multiply(mixed.AsUInt32(), high.AsUInt32())
            : (mixed & Vector256.Create((ulong)uint.MaxValue)) * high;
        return sum + product + Vector256.Shuffle(word, Vector256.Create(1UL, 0UL, 3UL, 2UL));
    }

    // One to one, so that what differs stays so.
    private static ulong Mix(ulong value)
    {
        value = (value ^ (value >> 32)) * Odd;
        return value ^ (value >> 29);
    }
}
