using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;

namespace Skein.Core.Numerics;

/// <summary>
/// The checksum of RFC 3720, appendix B.4 (Castagnoli's polynomial), by the processor's instruction for it. That takes three cycles, and
/// one can begin in each: three stretches are summed at once and put together (Gopal et al. 2011, "Fast CRC computation for iSCSI
/// polynomial using CRC32 instruction").
/// </summary>
internal static class Crc32C
{
    private const int Piece = 1 << 30;

    // In words of 64 bits.
    private const int Stretch = 256;

    private static readonly Vector128<ulong> PastOne = Vector128.CreateScalar<ulong>(Past(Stretch));
    private static readonly Vector128<ulong> PastTwo = Vector128.CreateScalar<ulong>(Past(2 * Stretch));

    /// <summary>Returns the checksum of some memory, after bytes that have the checksum <paramref name="before"/>.</summary>
    public static unsafe uint Of(byte* memory, long length, uint before = 0)
    {
        uint sum = before;
        for (long at = 0; at < length; at += Piece) sum = Of(new ReadOnlySpan<byte>(memory + at, (int)Math.Min(Piece, length - at)), sum);
        return sum;
    }

    /// <summary>Returns the checksum of some bytes.</summary>
    /// <param name="bytes">The bytes.</param>
    /// <param name="before">That of those which come before them.</param>
    public static uint Of(ReadOnlySpan<byte> bytes, uint before = 0)
    {
        uint sum = ~before;
        ReadOnlySpan<ulong> words = MemoryMarshal.Cast<byte, ulong>(bytes);
        ReadOnlySpan<byte> rest = bytes[(words.Length * sizeof(ulong))..];
        for (; Pclmulqdq.IsSupported && words.Length >= 3 * Stretch; words = words[(3 * Stretch)..]) sum = OfThree(words, sum);
        foreach (ulong word in words) sum = BitOperations.Crc32C(sum, word);
        foreach (byte one in rest) sum = BitOperations.Crc32C(sum, one);
        return ~sum;
    }

    /// <summary>Returns the checksum of two runs of bytes, given that of each and the length of the second.</summary>
    public static uint Join(uint first, uint second, long length)
    {
        // Multiplies by x to the number of bits that follow, by repeated squaring of x^8.
        for (uint power = 1u << 23; length > 0; length >>= 1, power = Multiply(power, power))
        {
            if ((length & 1) == 1) first = Multiply(first, power);
        }

        return first ^ second;

        static uint Multiply(uint left, uint right)
        {
            uint product = 0;
            for (; left != 0; left <<= 1, right = TimesX(right)) product ^= (left >> 31) * right;
            return product;
        }
    }

    private static uint TimesX(uint value) => (value >> 1) ^ ((value & 1) * 0x82F63B78);

    // Used once in a process, it would be over before the runtime has seen that it is worth compiling well.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static uint OfThree(ReadOnlySpan<ulong> words, uint first)
    {
        ReadOnlySpan<ulong> one = words[..Stretch], two = words.Slice(Stretch, Stretch), three = words.Slice(2 * Stretch, Stretch);
        uint second = 0, third = 0;
        for (int i = 0; i < one.Length; i++)
        {
            first = BitOperations.Crc32C(first, one[i]);
            second = BitOperations.Crc32C(second, two[i]);
            third = BitOperations.Crc32C(third, three[i]);
        }

        Vector128<ulong> before =
            Pclmulqdq.CarrylessMultiply(Vector128.CreateScalar<ulong>(first), PastTwo, 0)
            ^ Pclmulqdq.CarrylessMultiply(Vector128.CreateScalar<ulong>(second), PastOne, 0);
        return BitOperations.Crc32C(0, before.ToScalar()) ^ third;
    }

    /// <summary>
    /// Returns what a sum is multiplied with where so many words follow: x to their number of bits, less the 33 that the product and its
    /// own sum add.
    /// </summary>
    private static uint Past(int words)
    {
        uint power = 1u << 31;
        for (int bit = 33; bit < words * 64; bit++) power = TimesX(power);
        return power;
    }
}
