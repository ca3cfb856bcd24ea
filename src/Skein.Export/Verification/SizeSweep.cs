using System.Numerics;

namespace Skein.Export.Verification;

/// <summary>
/// Finds the range of one axis's sizes in which an export equals its module. It tries every small size, and then one size for each power
/// of two. The work is limited by a count of values rather than by time, so a module gets the same range on every machine.
/// </summary>
/// <remarks>
/// The network has been traced at five sizes. An axis is compared at every size up to 300, then once for each power of two up to 4,096. The
/// larger the model, the earlier both series end, but one size of several times the example's is included, except for a batch beyond
/// the memory budget. The batch gets no upper limit if it matches at every size up to 33 and at some up to 16,384. Afterwards,
/// <c>JointSweep</c> doubles neighboring axes, and all axes, together while the model stays cheap to run.
/// A batch of independent rows is traced and verified at sizes whose tensors take up to 128 MiB. It is always verified at the example's
/// size and up to 4 rows, or 6 without declared axes. A larger example can widen an axis's range.
/// </remarks>
internal sealed class SizeSweep(Verifier verifier, ModuleRunner runner, InputSampler sampler, IReadOnlyList<AxisGroup> axes, AxisGroup axis)
{
    private const long LastConsecutiveSize = 300, LargestSize = 4096, LastConsecutiveBatch = 33, LargestBatch = 16_384;

    // In the units of TraceCost: for all consecutive sizes together, and for each larger size.
    private const double ConsecutiveBudget = 1 << 23, SizeBudget = 1 << 24, BatchBudget = 1 << 21;

    // A guessed formula with rounding can be wrong at isolated sizes, which only consecutive sizes reveal.
    private const double RoundingFactor = 4;

    private readonly long example = sampler.SizeOf(axis);

    // Null unless the axis is the batch.
    private Tensor[]? rows;
    private (long Size, TraceCost Cost) measured;
    private long minimum = 1, lastEqual;
    private string? reason;
    private bool differsAbove;

    /// <summary>Returns the range of each axis, after <see cref="Verifier.Verify"/>, with a notice if a difference ends one.</summary>
    /// <exception cref="ExportException">The export differs below a declared maximum, or at a limit that several axes share.</exception>
    public static List<SizeRange> Run(
        Verifier verifier, ModuleRunner runner, InputSampler sampler, IReadOnlyList<AxisGroup> axes, bool roundsSizes, List<string> notices)
    {
        List<SizeRange> ranges = [];
        TraceCost? smallest = null;
        foreach ((int index, AxisGroup axis) in axes.Index())
        {
            using var scope = NewDisposeScope();
            smallest ??= TraceCost.Of(runner.Trace(sampler.Create(axes, verifier.Smallest)));
            var sweep = new SizeSweep(verifier, runner, sampler, axes, axis) { measured = (verifier.Smallest[index], smallest) };
            bool mayBeBatch = axis.Maximum is null && ranges.TrueForAll(static one => one.Maximum is not null);
            if (mayBeBatch) sweep.rows = sweep.IndependentRows();
            // Any other axis is limited to its verified sizes, so the memory budget must not shorten it.
            if (sweep.rows is null) verifier.Reach(axis);
            long? maximum = sweep.FindMaximum(ConsecutiveBudget * (roundsSizes ? RoundingFactor : 1));
            if (sweep.differsAbove && axes.Count > 1)
            {
                // A limit that moves with the other axes, such as one on height times width, is not a range of each axis.
                long last = Math.Max(sweep.lastEqual, sweep.example);
                verifier.RequireAt([.. axes.Select(one => one == axis ? last : one.Sizes.Max())], ExportFailure.SizeDependent);
            }

            ranges.Add(new SizeRange(axis.Name, sweep.minimum, maximum));
            if (sweep.reason is not null) notices.Add($"{SizeGuard.Describe(ranges[^1])}, because {sweep.reason}");
        }

        if (smallest is not null) new JointSweep(verifier, runner, sampler, axes, ranges).Run(smallest, notices);
        return ranges;
    }

    private long? FindMaximum(double budget)
    {
        long reached = verifier.Reached(axis), size = 2;
        long limit = Math.Max(reached, axis.Maximum ?? (rows is null ? LargestSize : LargestBatch));
        long last = Math.Min(limit, rows is null ? LastConsecutiveSize : LastConsecutiveBatch);
        for (double spent = 0; size <= last && (spent += Work(size)) <= budget; size++)
        {
            if (EndsRange(size, Compare(size))) return Math.Max(lastEqual, example);
        }

        // An error at one size may recur at others, so after a difference only the consecutive sizes are trusted.
        long consecutive = lastEqual;
        for (long power = (long)BitOperations.RoundUpToPowerOf2((ulong)size); power / 2 < limit && IsAffordable(power); power *= 2)
        {
            // Some modules accept only multiples of a size.
            long[] candidates = [Math.Min(power + 1, limit), Math.Min(power, limit), Math.Min(power, limit) / example * example];
            (long tried, Comparison result) = (power, new Comparison(Outcome.Refused));
            foreach (long candidate in candidates.Distinct().Where(one => one > lastEqual))
            {
                (tried, result) = (candidate, Compare(candidate));
                if (result.Outcome != Outcome.Refused) break;
            }

            if (result.Outcome is Outcome.Refused or Outcome.Fails && power > reached)
            {
                return Bisect(Math.Max(lastEqual, reached), Math.Min(power, limit));
            }

            if (EndsRange(tried, result)) return consecutive >= example ? consecutive : Math.Max(lastEqual, example);
        }

        return rows is null ? Math.Max(lastEqual, reached) : null;
    }

    private bool EndsRange(long size, Comparison result)
    {
        if (result.Outcome == Outcome.Equal) (minimum, lastEqual) = (Math.Min(minimum, size), size);
        if (result.Outcome is Outcome.Equal or Outcome.Refused) return false;
        if (size >= example && axis.Maximum is not null) throw Verifier.Refusal(result, ExportFailure.SizeDependent);
        if (result.Outcome == Outcome.Fails) return size >= example;
        (reason, differsAbove) = (result.Message, size >= example);
        // The range then starts at the next size that matches.
        if (size < example) minimum = example;
        return differsAbove;
    }

    // Finds the end of a table of positions, or any other limit of the module.
    private long Bisect(long equal, long refused)
    {
        while (refused - equal > 1)
        {
            long middle = (equal + refused) / 2;
            (equal, refused) = Compare(middle).Outcome == Outcome.Equal ? (middle, refused) : (equal, middle);
        }

        return equal;
    }

    private double Work(long size) => measured.Cost.Overhead + ((measured.Cost.Values + measured.Cost.Steps) * size / measured.Size);

    private double Estimate(long size, int exponent) => measured.Cost.Values * Math.Pow((double)size / measured.Size, exponent);

    // Attention makes the cost of a length quadratic. Where that bound is too high, it is renewed at the last verified size.
    private bool IsAffordable(long size)
    {
        if (rows is not null) return Estimate(size, 1) <= BatchBudget;
        if (Estimate(size, 2) > SizeBudget && lastEqual > measured.Size)
        {
            using var scope = NewDisposeScope();
            measured = (lastEqual, TraceCost.Of(runner.Trace(Inputs(lastEqual))));
        }

        return Estimate(size, 2) <= SizeBudget;
    }

    // Rounding can tip a comparison or an argmax for some values, but a wrong size shows for other values too.
    private Comparison Compare(long size)
    {
        using var scope = NewDisposeScope();
        Comparison result = verifier.Compare(Inputs(size));
        return result.Outcome == Outcome.Differs ? verifier.Compare(Inputs(size)) : result;
    }

    // A large batch repeats a few rows, since some of many thousand new ones would tip by rounding.
    private Tensor[] Inputs(long size) =>
        rows is null ? sampler.Create(axes, verifier.Only(axis, size)) : Select(rows, sampler.Below(axis.Sizes.Min(), [size]));

    private Tensor[] Select(Tensor[] inputs, Tensor positions) =>
    [
        .. inputs.Select((input, index) => axis.Members.Where(member => member.Input == index)
            .Aggregate(input, (tensor, member) => tensor.index_select(member.Axis, positions))),
    ];

    // The axis is the batch if rearranging its rows only rearranges the rows of every output.
    private Tensor[]? IndependentRows()
    {
        const double Rounding = 10 * OnnxExporter.Tolerance;
        (long count, long more) = (axis.Sizes.Min(), axis.Sizes.Order().ElementAt(1));
        Tensor[] inputs = sampler.Create(axes, verifier.Only(axis, count));
        Tensor positions = (arange(more) + 1).remainder(count);
        return runner.TryRun(inputs) is { } before && runner.TryRun(Select(inputs, positions)) is { } after
            && before.Length == after.Length && before.Zip(after).All(pair => Follows(pair.First, pair.Second))
            ? inputs
            : null;

        bool Follows(Tensor first, Tensor second)
        {
            int changed = first.shape.Zip(second.shape).TakeWhile(static sizes => sizes.First == sizes.Second).Count();
            return changed < first.dim() && first.shape[changed] == count
                && Difference.Between(OnnxFormat.ToRuntime(first.index_select(changed, positions)), OnnxFormat.ToRuntime(second))
                <= Rounding;
        }
    }
}
