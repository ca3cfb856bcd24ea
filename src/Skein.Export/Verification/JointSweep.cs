namespace Skein.Export.Verification;

/// <summary>
/// Doubles several axes together. <see cref="SizeSweep"/> keeps all axes but one small, so it misses a limit on an image's area, on its
/// shorter side, or on the tokens of a batch.
/// </summary>
internal sealed class JointSweep(
    Verifier verifier, ModuleRunner runner, InputSampler sampler, IReadOnlyList<AxisGroup> axes, List<SizeRange> ranges)
{
    // For each comparison, in the units of TraceCost.
    private const double Budget = 1 << 25;

    // Sums over two long axes round more than those over one.
    private const double Noticeable = 10 * OnnxExporter.Tolerance;

    /// <summary>Lowers the maxima in the ranges to the last sizes that matched together, with a notice.</summary>
    /// <param name="smallest">The cost at <see cref="Verifier.Smallest"/>.</param>
    /// <param name="notices">The notices so far.</param>
    /// <exception cref="ExportException">The export differs below a declared maximum.</exception>
    public void Run(TraceCost smallest, List<string> notices)
    {
        for (int first = 0; first + 1 < axes.Count; first++) Grow([first, first + 1], smallest, notices);
        if (axes.Count > 2) Grow([.. Enumerable.Range(0, axes.Count)], smallest, notices);
    }

    private void Grow(int[] growing, TraceCost smallest, List<string> notices)
    {
        long[] sizes =
            [.. verifier.Smallest.Select((min, index) => Within(index, growing.Contains(index) ? sampler.SizeOf(axes[index]) : min))];
        (long[] Sizes, TraceCost Cost) measured = (verifier.Smallest, smallest);
        while (true)
        {
            using var scope = NewDisposeScope();
            long[] next = [.. sizes.Select((size, index) => growing.Contains(index) ? Within(index, 2 * size) : size)];
            if (next.SequenceEqual(sizes) || Estimate(measured, next, exponent: 1) > Budget) return;
            // Attention makes the cost quadratic. Where that bound is too high, it is renewed at the last verified sizes.
            if (Estimate(measured, next, exponent: 2) > Budget)
            {
                if (runner.TryTrace(sampler.Create(axes, sizes)) is not { } trace) return;
                measured = (sizes, TraceCost.Of(trace));
                if (Estimate(measured, next, exponent: 2) > Budget) return;
            }

            // Rounding can tip a comparison for some values, but a wrong size shows for other values too.
            Comparison result = verifier.Compare(sampler.Create(axes, next));
            if (Differs(result)) result = verifier.Compare(sampler.Create(axes, next));
            if (result.Outcome is Outcome.Refused or Outcome.Fails) return;
            if (Differs(result))
            {
                Limit(growing, sizes, result, notices);
                return;
            }

            sizes = next;
        }
    }

    private void Limit(int[] growing, long[] sizes, Comparison result, List<string> notices)
    {
        if (growing.Any(index => axes[index].Maximum > sizes[index])) throw Verifier.Refusal(result, ExportFailure.SizeDependent);
        foreach (int index in growing.Where(index => ranges[index].Maximum != sizes[index]))
        {
            notices.RemoveAll(notice => notice.StartsWith(SizeGuard.Describe(ranges[index]), StringComparison.Ordinal));
            ranges[index] = ranges[index] with { Maximum = sizes[index] };
            notices.Add($"{SizeGuard.Describe(ranges[index])}, because {result.Message}");
        }
    }

    private long Within(int index, long size) => Math.Min(Math.Max(size, ranges[index].Minimum), ranges[index].Maximum ?? int.MaxValue);

    private static bool Differs(Comparison result) => result is { Outcome: Outcome.Differs, Difference: > Noticeable };

    private static double Estimate((long[] Sizes, TraceCost Cost) measured, long[] sizes, int exponent) =>
        (measured.Cost.Values + measured.Cost.Steps)
        * Math.Pow(sizes.Zip(measured.Sizes).Aggregate(1.0, static (growth, one) => growth * one.First / one.Second), exponent);
}
