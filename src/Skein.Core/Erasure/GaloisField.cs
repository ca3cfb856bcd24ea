using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;

namespace Skein.Core.Erasure;

/// <summary>
/// Arithmetic on bytes as elements of GF(2^8), modulo x^8 + x^4 + x^3 + x + 1, the polynomial of the processors' GFNI. A sum is an
/// exclusive or. Thread-safe.
/// </summary>
internal static class GaloisField
{
    private const int Polynomial = 0x11B;
    private static readonly (byte[] Powers, byte[] Logarithms) Tables = MakeTables();

    // For each factor its products with the 16 values of a byte's low half, and then with those of the high one.
    private static readonly byte[] Products =
    [
        .. Enumerable.Range(0, 256 * 32).Select(static i => Multiply((byte)(i / 32), (byte)((i & 16) == 0 ? i & 15 : (i & 15) << 4))),
    ];

    public static byte Multiply(byte a, byte b) =>
        a == 0 || b == 0 ? (byte)0 : Tables.Powers[Tables.Logarithms[a] + Tables.Logarithms[b]];

    /// <exception cref="DivideByZeroException">The divisor is 0.</exception>
    public static byte Divide(byte a, byte b) =>
        b == 0 ? throw new DivideByZeroException() : a == 0 ? (byte)0 : Tables.Powers[Tables.Logarithms[a] + 255 - Tables.Logarithms[b]];

    /// <summary>
    /// sum[i] += factor · values[i], for each of the values: by tables of the halves of a byte (Plank et al. 2013, section 4).
    /// </summary>
    public static void AddProduct(Span<byte> sum, ReadOnlySpan<byte> values, byte factor)
    {
        sum = sum[..values.Length];
        ReadOnlySpan<byte> products = Products.AsSpan(32 * factor, 32);
        Vector128<byte> low = Vector128.Create(products), high = Vector128.Create(products[16..]);
        ref byte from = ref MemoryMarshal.GetReference(values), to = ref MemoryMarshal.GetReference(sum);
        int done = 0;
        if (Vector512.IsHardwareAccelerated && Avx512BW.IsSupported)
        {
            Vector512<byte> lows = Vector512.Create(low), highs = Vector512.Create(high), factors = Vector512.Create(factor);
            for (; done <= values.Length - Vector512<byte>.Count; done += Vector512<byte>.Count)
            {
                Vector512<byte> value = Vector512.LoadUnsafe(ref from, (nuint)done);
                Vector512<byte> product = Gfni.V512.IsSupported
                    ? Gfni.V512.GaloisFieldMultiply(value, factors)
                    : Avx512BW.Shuffle(lows, value & Vector512.Create((byte)15)) ^ Avx512BW.Shuffle(highs, value >>> 4);
                (product ^ Vector512.LoadUnsafe(ref to, (nuint)done)).StoreUnsafe(ref to, (nuint)done);
            }
        }

        for (; done <= values.Length - Vector128<byte>.Count; done += Vector128<byte>.Count)
        {
            Vector128<byte> value = Vector128.LoadUnsafe(ref from, (nuint)done);
            Vector128<byte> product = Vector128.ShuffleNative(low, value & Vector128.Create((byte)15)) ^ Vector128.ShuffleNative(
                high, value >>> 4);
            (product ^ Vector128.LoadUnsafe(ref to, (nuint)done)).StoreUnsafe(ref to, (nuint)done);
        }

        for (; done < values.Length; done++) sum[done] ^= (byte)(products[values[done] & 15] ^ products[16 + (values[done] >> 4)]);
    }

    private static (byte[] Powers, byte[] Logarithms) MakeTables()
    {
        // Twice the 255 powers, so that a sum of two logarithms needs no remainder.
        byte[] powers = new byte[510], logarithms = new byte[256];
        int element = 1;
        for (int power = 0; power < 255; power++)
        {
            powers[power] = powers[power + 255] = (byte)element;
            logarithms[element] = (byte)power;
            // x + 1 has all elements but 0 among its powers; x has not.
            element ^= element << 1;
            if (element > 255) element ^= Polynomial;
        }

        return (powers, logarithms);
    }
}
