using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Data.Tables.Inference;

/// <summary>A sum of finite doubles without rounding, so that it does not depend on their order or on their division among ranks.</summary>
internal sealed class ExactSum : IMergeable
{
    private const int LimbBits = 32, MinExponent = -1074;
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
            return Math.ScaleB(sum.Sign * top, dropped + MinExponent);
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

    /// <summary>Adds up to 1,024 values of at most a size, in whole vectors, and leaves zeros in their place.</summary>
    /// <remarks>Rounding all values to one coarse unit makes their floating-point sum exact; the remainders go round again.</remarks>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Drain(Span<double> values, double size)
    {
        while (size is > 0 and < 1e300)
        {
            Vector<double> shift = new(Math.ScaleB(1, Math.ILogB(size) + 12)), total = default, rest = default;
            foreach (ref Vector<double> some in MemoryMarshal.Cast<double, Vector<double>>(values))
            {
                Vector<double> rounded = some + shift - shift;
                (total, rest) = (total + rounded, rest + Vector.Abs(some -= rounded));
            }

            Add(Vector.Sum(total));
            size = Vector.Sum(rest);
        }

        for (int at = 0; size > 0 && at < values.Length; values[at++] = 0) Add(values[at]);
    }

    public void Write(BinaryWriter writer) => Array.ForEach(Limbs, writer.Write);

    public void Merge(BinaryReader other)
    {
        foreach (ref long limb in Limbs.AsSpan()) limb += other.ReadInt64();
    }

    private void Carry()
    {
        for (int at = 0; at < limbs.Length - 1; limbs[at++] &= uint.MaxValue) limbs[at + 1] += limbs[at] >> LimbBits;
        pending = 0;
    }
}
