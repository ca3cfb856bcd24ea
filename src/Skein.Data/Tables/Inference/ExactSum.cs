using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.Data;

/// <summary>A sum of finite doubles without rounding, so that it does not depend on their order or on their division among ranks.</summary>
internal sealed class ExactSum
{
    private const int LimbBits = 32, LeastExponent = -1074;
    private readonly long[] limbs = new long[68];
    private int pending;

    /// <summary>The sum as digits of base 2^32, in units of the least double. Sums merge by adding these element by element.</summary>
    public long[] Limbs
    {
        get
        {
            Carry();
            return limbs;
        }
    }

    /// <summary>The nearest double.</summary>
    public double Value
    {
        get
        {
            BigInteger sum = 0;
            for (int at = limbs.Length - 1; at >= 0; at--) sum = (sum << LimbBits) + limbs[at];
            var size = BigInteger.Abs(sum);
            int dropped = (int)Math.Max(0, size.GetBitLength() - 62);
            // The last bit records whether any dropped bit is set, which decides ties.
            long top = (long)(size >> dropped) | (BigInteger.TrailingZeroCount(size) < dropped ? 1L : 0L);
            return Math.ScaleB(sum.Sign * top, dropped + LeastExponent);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Add(double value)
    {
        long bits = BitConverter.DoubleToInt64Bits(value), sign = bits >> 63;
        int exponent = (int)(bits >> 52) & 0x7FF, isNormal = (exponent + 0x7FF) >> 11, shift = exponent - isNormal;
        long digits = (((bits & ((1L << 52) - 1)) | ((long)isNormal << 52)) ^ sign) - sign;
        limbs[shift >> 5] += (uint)(digits << (shift & 31));
        limbs[(shift >> 5) + 1] += digits >> (LimbBits - (shift & 31));
        // A limb has room for 2,047 terms of 52 bits.
        if (++pending == 2000) Carry();
    }

    public void Add(ExactSum other)
    {
        foreach ((int at, long limb) in other.Limbs.Index()) limbs[at] += limb;
    }

    private void Carry()
    {
        for (int at = 0; at < limbs.Length - 1; limbs[at++] &= uint.MaxValue) limbs[at + 1] += limbs[at] >> LimbBits;
        pending = 0;
    }
}
