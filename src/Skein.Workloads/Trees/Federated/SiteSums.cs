using System.Numerics;

namespace Skein.Workloads.Trees;

/// <summary>
/// Sums over the sites of a federation, which all make the same calls. Everything travels as integers, so that a sum can be masked and
/// does not depend on the order of the sites. Not thread-safe.
/// </summary>
/// <param name="add">Replaces a vector by its sum over the sites.</param>
internal sealed class SiteSums(Action<Memory<long>> add)
{
    // A number of unknown size is spread over several integers, which cover 2^-144 to 2^192 and leave room for 32,000 sites.
    private const int Limbs = 7, LimbBits = 48, FractionBits = 144;
    private const double LargestEntry = 1L << 56;

    private long[] buffer = [];

    /// <summary>Whether a sum has thrown.</summary>
    public bool HasFailed { get; private set; }

    public void Sum(Memory<long> values)
    {
        HasFailed = true;
        add(values);
        HasFailed = false;
    }

    /// <summary>Adds up numbers of any size. Only the result is rounded.</summary>
    public void Sum(Span<double> values)
    {
        Span<long> limbs = Reserve(values.Length * Limbs);
        for (int at = 0; at < values.Length; at++)
        {
            double rest = Math.ScaleB(values[at], FractionBits - (Limbs * LimbBits));
            if (!(Math.Abs(rest) < 1)) throw TooLarge();
            foreach (ref long limb in limbs.Slice(at * Limbs, Limbs))
            {
                rest = Math.ScaleB(rest, LimbBits);
                rest -= limb = (long)rest;
            }
        }

        Sum(buffer.AsMemory(0, limbs.Length));
        for (int at = 0; at < values.Length; at++)
        {
            BigInteger sum = 0;
            foreach (long limb in limbs.Slice(at * Limbs, Limbs)) sum = (sum << LimbBits) + limb;
            values[at] = Math.ScaleB((double)sum, -FractionBits);
        }
    }

    /// <summary>Adds up pairs of a gradient and a hessian, as multiples of two powers of two.</summary>
    public void SumHistograms(Span<double> pairs, double gradientUnit, double hessianUnit)
    {
        ReadOnlySpan<double> units = [gradientUnit, hessianUnit];
        Span<long> entries = Reserve(pairs.Length);
        for (int at = 0; at < pairs.Length; at++)
        {
            double entry = Math.Round(pairs[at] / units[at & 1]);
            entries[at] = Math.Abs(entry) < LargestEntry ? (long)entry : throw TooLarge();
        }

        Sum(buffer.AsMemory(0, entries.Length));
        for (int at = 0; at < pairs.Length; at++) pairs[at] = entries[at] * units[at & 1];
    }

    private static InvalidOperationException TooLarge() =>
        new("the trees' gradients are NaN or too large to be summed: check the target, or lower --tree-option learning_rate");

    private Span<long> Reserve(int count) => (buffer.Length < count ? buffer = new long[count] : buffer).AsSpan(0, count);
}
