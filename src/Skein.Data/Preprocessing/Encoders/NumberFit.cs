using System.Buffers;
using System.Runtime.CompilerServices;
using Skein.Data.Migrations;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// The statistics of a number column. A skewed amount gets a logarithmic scale, and large numbers in a narrow range are read a second time,
/// relative to their median.
/// </summary>
internal sealed class NumberFit(ColumnProfile input, DataRuleSet rules) : EncoderFit(input)
{
    private const int Pieces = 16, FewestAmounts = 20;
    private const float NarrowestPiece = 0.02f;

    // That of a log-normal amount whose logarithm has a standard deviation of 1.
    private const double SkewRatio = 5;

    private readonly NumberSketch sketch = new();
    private NumberFit? rounded;
    private double offset;
    private bool losesDigits, hasInfinite;

    public override bool NeedsSecondPass => rules.OffsetsNarrowNumbers && losesDigits && sketch.Count > 0 && sketch.IsNarrow();

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public override void Add(Column column, ReadOnlySpan<int> rows)
    {
        ReadOnlySpan<double> values = column.Numbers;
        float[] singles = ArrayPool<float>.Shared.Rent(rows.Length);
        for (int at = 0; at < rows.Length; at++)
        {
            double value = values[rows[at]];
            singles[at] = (float)(value - offset);
            if (!losesDigits && Math.Abs((float)value - value) > 0) losesDigits = true;
        }

        long counted = sketch.Count + sketch.Missing;
        sketch.Add(singles.AsSpan(0, rows.Length));
        hasInfinite |= sketch.Count + sketch.Missing < counted + rows.Length;
        ArrayPool<float>.Shared.Return(singles);
    }

    public override void Write(BinaryWriter writer)
    {
        sketch.Write(writer);
        writer.Write(losesDigits);
        writer.Write(hasInfinite);
    }

    public override void Merge(BinaryReader other)
    {
        sketch.Merge(other);
        losesDigits |= other.ReadBoolean();
        hasInfinite |= other.ReadBoolean();
    }

    public override void Follow(EncoderFit first)
    {
        rounded = (NumberFit)first;
        offset = rounded.sketch.Quantiles(0.5)[0];
    }

    protected internal override ColumnSummary? Summarize(long rows, List<Notice> notices)
    {
        if (rounded is not null && !NeedsOffset()) return rounded.Summarize(rows, notices);
        if (sketch.Count == 0 || (sketch.Minimum == sketch.Maximum && sketch.Missing == 0)) return null;
        return Describe(Name, sketch, ScaleOf(sketch), offset, mayBeSkewed: rules.LogScalesSkewedNumbers && offset == 0);
    }

    /// <summary>Describes a column by a sketch of its values, with the given scale unless it is a skewed amount.</summary>
    public static ColumnSummary Describe(string name, NumberSketch sketch, (float, float) scale, double offset, bool mayBeSkewed)
    {
        (float center, float spread) = scale;
        float[] quantiles = sketch.Quantiles([.. Enumerable.Range(0, Pieces + 1).Select(static i => (double)i / Pieces)]);
        float? logScale = null;
        if (mayBeSkewed && sketch.Distinct > FewestAmounts && sketch.IsSkewed(SkewRatio))
        {
            center = quantiles[Pieces / 2];
            logScale = quantiles[1..^1].FirstOrDefault(static value => value > 0, sketch.Quantiles(0.95)[0]);
            quantiles = Array.ConvertAll(quantiles, value => NumberEncoder.OnScale(value, logScale));
            float quartiles = quantiles[3 * Pieces / 4] - quantiles[Pieces / 4];
            spread = quartiles > 0 ? quartiles : (quantiles[^1] - quantiles[0]) / 4;
        }

        List<float> knots = [];
        foreach (float quantile in quantiles)
        {
            float knot = NumberEncoder.Squash(quantile, NumberEncoder.OnScale(center, logScale), spread);
            if (knots.Count == 0 || knot - knots[^1] >= NarrowestPiece) knots.Add(knot);
        }

        return new(name, ColumnType.Number)
        {
            Scales = [(center, spread)],
            HasMissing = sketch.Missing > 0,
            Knots = knots.Count > 2 ? knots : [],
            Offset = offset,
            LogScale = logScale,
            Range = [offset + sketch.Minimum, offset + sketch.Maximum],
        };
    }

    protected override ColumnSummary? SummarizeConstant(long rows) => sketch.Count > 0 && sketch.Minimum == sketch.Maximum
        ? new(Name, ColumnType.Number)
        {
            Scales = [(sketch.Minimum, ColumnSummary.SpreadOfConstant(offset + sketch.Minimum))],
            Offset = offset,
            Range = [offset + sketch.Minimum, offset + sketch.Maximum],
        }
        : null;

    // A typo or a placeholder far from all other values would decide the slope, so its column keeps the robust scale.
    protected override ColumnSummary? SummarizeLinear()
    {
        if (rounded is not null && !NeedsOffset()) return rounded.SummarizeLinear();
        if (sketch.Count == 0 || HasOutliers()) return null;
        (float mean, float deviation) = ((float, float))sketch.Moments();
        if (!NumberEncoder.IsScale(mean, deviation) || Summarize(sketch.Count, []) is not { } robust) return null;
        ColumnSummary linear = robust with { Scales = [(mean, deviation)], Knots = [], LogScale = null, IsLinear = true };
        if (!rules.LeavesOutLinearInfinities) return linear;
        return linear with { SkipsInfinite = true, HasMissing = linear.HasMissing || hasInfinite };
    }

    private bool HasOutliers() =>
        (rules.TestsTailsForOutliers ? Outliers.FindBulk(sketch) : sketch.FindBulk(TargetStatistics.ExtremeGap)) is not null;

    // A column that mostly repeats one value only seemed narrow.
    private bool NeedsOffset() => (sketch.Quantiles(0.1, 0.9) is [var low, var high] && low < high)
        || (sketch.Minimum < sketch.Maximum && sketch.Maximum - sketch.Minimum < NumberSketch.NarrowestRange * Math.Abs(offset));
}
