namespace Skein.Workloads.Trees.Federated;

/// <summary>
/// Sums over the sites of a federation, which all make the same calls. Everything travels as integers, so that a sum can be masked and
/// does not depend on the order of the sites. Not thread-safe.
/// </summary>
/// <param name="add">Replaces a vector by its sum over the sites.</param>
internal sealed class SiteSums(Action<Memory<long>> add)
{
    private const double LargestEntry = 1L << 56;

    private long[] entries = [];

    /// <summary>Whether this site uses a <see cref="GuardedGrower"/> if the options allow it. The other sites cannot tell.</summary>
    public bool IsGuarded { get; init; } = true;

    public void Sum(Memory<long> values) => add(values);

    /// <summary>Adds up numbers of any size.</summary>
    public void Sum(Span<double> values)
    {
        var digits = new long[values.Length * RealSum.Length];
        for (int at = 0; at < values.Length; at++) RealSum.Add(digits, at, double.IsFinite(values[at]) ? values[at] : throw TooLarge());
        Sum(digits);
        for (int at = 0; at < values.Length; at++) values[at] = RealSum.Read(digits, at);
    }

    /// <summary>Adds up pairs of a gradient and a hessian, as multiples of two powers of two.</summary>
    public void SumHistograms(Span<double> pairs, double gradientUnit, double hessianUnit)
    {
        ReadOnlySpan<double> units = [gradientUnit, hessianUnit];
        if (entries.Length < pairs.Length) entries = new long[pairs.Length];
        for (int at = 0; at < pairs.Length; at++)
        {
            double entry = Math.Round(pairs[at] / units[at & 1]);
            entries[at] = Math.Abs(entry) < LargestEntry ? (long)entry : throw TooLarge();
        }

        Sum(entries.AsMemory(0, pairs.Length));
        for (int at = 0; at < pairs.Length; at++) pairs[at] = entries[at] * units[at & 1];
    }

    private static InvalidOperationException TooLarge() =>
        new("the trees' gradients are NaN or too large to be summed: check the target, or lower --tree-option learning_rate");
}
