using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>Chooses the terms of <see cref="ColumnEffects"/>, and fits the slopes that all ranks' series share. Collective.</summary>
internal static class SharedEffects
{
    private const int Sweeps = 100;

    /// <summary>Returns the terms of the known columns, and of optional ones that mark events; null if there are none.</summary>
    public static EffectTerm[]? Choose(ForecastPlan plan, FittedSeries[] series, ReadingGroup group)
    {
        List<EffectTerm> terms = [];
        foreach ((int at, ForecastColumn column) in plan.Columns.Index().Where(static one => one.Item.Use != ColumnUse.Past))
        {
            IEnumerable<double> cells = series.SelectMany(one => one.Columns[at].Take(one.Targets.Length)).Where(double.IsFinite);
            double? usual = ByKey.FindTopByCount(group, cells, SortedValues.OrderedBits, count: 1) is [var max]
                && group.Total(cells.Sum(cell => cell == max ? 1L : -1L)) >= 0 ? max : null;
            if (usual is null && column.Use == ColumnUse.Optional) continue;
            // The term of the most frequent category carries the effect that all others have in common.
            terms.AddRange(column.Categories is not { Count: var count } ? [new(at, 0, usual)]
                : Enumerable.Range(1, count == 2 ? 1 : count)
                    .Select(id => new EffectTerm(at, id, usual is null ? null : usual == id ? 1 : 0)));
        }

        return terms is [] ? null : [.. terms.OrderBy(static term => term.Id).Take(ColumnEffects.MaxTerms)];
    }

    /// <summary>Returns the plan with the slopes of one regression over all series, each weighted by its precision.</summary>
    public static ForecastPlan Fit(ForecastPlan plan, FittedSeries[] series, ReadingGroup group)
    {
        if (plan.Effects is not { Count: var count } terms) return plan;
        // Any earlier slopes belong to another smoothing.
        plan = plan with { Effects = [.. terms.Select(static term => term with { Slope = 0 })] };
        var pooled = new OnlineRegression(count);
        ExactSum[] sums = Array.ConvertAll(pooled.Products, static _ => new ExactSum());
        double[] reaches = new double[count], slopes = new double[count], priors = new double[count];
        foreach (FittedSeries one in series)
        {
            var own = new ColumnEffects(plan, one.Targets, one.Columns);
            // A constant series would outweigh all others.
            if (own.Variance <= 1e-18 * own.Size * own.Size) continue;
            for (int term = 0; term < count; term++) reaches[term] = Math.Max(reaches[term], own.ReachOf(term));
            for (int at = 0; at < sums.Length; at++)
            {
                double product = own.Regression.Products[at] * own.Size * (at % (count + 1) == count ? 1 : own.Size) / own.Variance;
                if (double.IsFinite(product)) sums[at].Add(product);
            }
        }

        long[] limbs = [.. sums.SelectMany(static sum => sum.Limbs)];
        group.Sum(limbs);
        foreach ((int at, long[] total) in limbs.Chunk(limbs.Length / sums.Length).Index())
        {
            total.CopyTo(sums[at].Limbs, 0);
            pooled.Products[at] = sums[at].Value;
        }

        for (int sweep = 0; sweep < Sweeps; sweep++) pooled.Improve(slopes, priors, variance: 1);
        double[][] all = group.Gather(reaches);
        return plan with { Effects = [.. terms.Select((term, at) => term with { Slope = slopes[at], Reach = all.Max(own => own[at]) })] };
    }
}

/// <summary>The targets of a series before the test span, of which there is at least one, and its columns.</summary>
internal sealed record FittedSeries(double[] Targets, double[][] Columns);
