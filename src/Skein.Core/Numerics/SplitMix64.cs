using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.Core.Numerics;

/// <summary>
/// A deterministic pseudorandom number generator (Steele, Lea and Flood 2014, "Fast splittable pseudorandom number generators"). Not
/// thread-safe.
/// </summary>
internal struct SplitMix64
{
    private const ulong GoldenGamma = 0x9E3779B97F4A7C15;

    private ulong state;

    /// <summary>The generator's state, which fully determines its future output.</summary>
    public ulong State
    {
        readonly get => state;
        set => state = value;
    }

    /// <summary>
    /// Creates a generator from a seed and a stream number. Even consecutive seeds or stream numbers give unrelated sequences.
    /// </summary>
    public SplitMix64(long seed, long stream) => state = Mix((ulong)seed + GoldenGamma) + (ulong)stream;

    /// <summary>Returns an unbiased uniform integer in [0, bound), by multiplication with rejection (Lemire 2019).</summary>
    public int Next(int bound)
    {
        ulong product = (NextUInt64() >> 32) * (ulong)bound;
        if ((uint)product < (uint)bound)
        {
            uint threshold = unchecked((uint)-bound) % (uint)bound;
            while ((uint)product < threshold) product = (NextUInt64() >> 32) * (ulong)bound;
        }

        return (int)(product >> 32);
    }

    /// <summary>Draws a number, uniform over [0, 1), in steps of 2⁻⁵³.</summary>
    public double NextDouble() => (NextUInt64() >> 11) * (1.0 / (1UL << 53));

    /// <summary>Shuffles the values uniformly in place (Fisher and Yates 1938).</summary>
    public void Shuffle<T>(Span<T> values)
    {
        for (int i = values.Length - 1; i > 0; i--)
        {
            int j = Next(i + 1);
            (values[i], values[j]) = (values[j], values[i]);
        }
    }

    /// <summary>Returns the output that follows a state: a bijection after which neighbouring values are far apart.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    internal static ulong Hash(ulong value) => Mix(unchecked(value + GoldenGamma));

    /// <summary>Hashes each element.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    internal static Vector<ulong> HashEach(Vector<ulong> values)
    {
        Vector<ulong> z = values + new Vector<ulong>(GoldenGamma);
        z = (z ^ (z >>> 30)) * 0xBF58476D1CE4E5B9;
        z = (z ^ (z >>> 27)) * 0x94D049BB133111EB;
        return z ^ (z >>> 31);
    }

    /// <summary>Returns the results of the next calls of <see cref="NextDouble"/>, one for each element.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    internal Vector<double> NextDoubles()
    {
        Vector<ulong> bits = HashEach(Vector.CreateSequence(state, GoldenGamma));
        state = unchecked(state + ((ulong)Vector<ulong>.Count * GoldenGamma));
        return Vector.ConvertToDouble(bits >>> 11) * (1.0 / (1UL << 53));
    }

    /// <summary>Draws a standard normal number (Box and Muller 1958).</summary>
    internal double NextNormal() => Math.Sqrt(-2 * Math.Log(1 - NextDouble())) * Math.Cos(Math.Tau * NextDouble());

    private ulong NextUInt64() => Mix(state = unchecked(state + GoldenGamma));

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static ulong Mix(ulong z)
    {
        z = unchecked((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9);
        z = unchecked((z ^ (z >> 27)) * 0x94D049BB133111EB);
        return z ^ (z >> 31);
    }
}
