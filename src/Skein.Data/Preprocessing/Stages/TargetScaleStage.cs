using System.Runtime.InteropServices;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>
/// Gives the target its shares of the classes, or its scale, in the training rows. The deviation is measured from the exact mean, which
/// would take another pass, so each rank keeps its targets and the ranks sum them here.
/// </summary>
internal sealed class TargetScaleStage : StatisticStage<TargetScaleStage.Values>
{
    public override TablePass Pass => TablePass.Training;

    /// <summary>Whether the model supports <see cref="Target.IsSkewed"/>.</summary>
    public bool MayBeSkewed { get; init; } = true;

    protected override IEnumerable<Values> CreateStatistics(TableDraft draft)
    {
        if (draft.Target.IsClassification) yield break;
        yield return new(draft.Target, RowWeights.SpecIn(draft.Table, draft.Roles.Weight), draft.Split.CountOwn(RowRole.Training));
    }

    protected override void Apply(TableDraft draft, Values[] statistics) =>
        draft.Set(statistics is [var values] ? Scale(draft, values.Clamped) : AddShares(draft.Target, draft.Split.Sides));

    private static Target AddShares(Target target, ValidationSplit sides) =>
        target with { Shares = [.. target.Labels.Select((_, label) => (double)sides.TrainingRowsOf(label) / sides.TrainingRows)] };

    /// <summary>Returns the mean and the sum of squared deviations by Welford's method, whose rounding depends on the order.</summary>
    private static (double Mean, double Squares) GatherMoments(ReadOnlySpan<double> own, ReadingGroup ranks)
    {
        double[] values = ranks.Concat(own.ToArray());
        double mean = 0, squares = 0;
        for (int row = 0; row < values.Length; row++)
        {
            double step = values[row] - mean;
            mean += step / (row + 1);
            squares += step * (values[row] - mean);
        }

        return (mean, squares);
    }

    /// <summary>Returns the same from exact sums, for which no rank needs another's values.</summary>
    private static (double Mean, double Squares) SumMoments(ReadOnlySpan<double> own, long count, ReadingGroup ranks)
    {
        // Measured from one of the values, equal ones have exactly no deviation.
        double first = ranks.Concat<double>(own.IsEmpty ? [] : [own[0]])[0];
        ExactSum sum = new(), squares = new();
        foreach (double value in own) sum.Add(value - first);
        ranks.Sum(sum.Limbs);
        double mean = first + (sum.Value / count);
        foreach (double value in own) squares.Add((value - mean) * (value - mean));
        ranks.Sum(squares.Limbs);
        return (mean, squares.Value);
    }

    private Target Scale(TableDraft draft, ReadOnlySpan<double> values)
    {
        var own = new NumberSketch();
        foreach (double value in values) own.Add((float)value);
        NumberSketch all = RowPass.Merge(draft.Table, [own], static () => [new NumberSketch()])[0];

        TablePlan plan = draft.Plan;
        ReadingGroup ranks = draft.Table.Group;
        (double mean, double squares) = plan.IsLarge(all.Count) ? SumMoments(values, all.Count, ranks) : GatherMoments(values, ranks);
        // A model that has learned from negative targets may rightly predict them again.
        bool isNeverNegative = all.Minimum >= 0 && plan.InitialTarget?.IsNeverNegative != false;
        Target target = draft.Target with { IsNeverNegative = plan.FloorsAtZero ? isNeverNegative : null };
        // An initial model's weights depend on its scale.
        if (plan.InitialTarget is not null) return target with { Mean = (float)mean };
        bool checksSkew = MayBeSkewed && !plan.IsLinear && plan.Rules.DetectsSkewedTargets;
        return TargetStatistics.Scale(target, checksSkew ? all : null, (float)mean, (float)Math.Sqrt(squares / all.Count));
    }

    /// <summary>The targets of this rank's training rows, except those with a weight of 0.</summary>
    internal sealed class Values(Target target, ColumnSpec[] weight, int expectedRows) : IRowCollector
    {
        private readonly List<double> values = [];

        public IReadOnlyList<ColumnSpec> Columns => weight;

        public ReadOnlySpan<double> Clamped => CollectionsMarshal.AsSpan(values);

        public void Add(RowBatch rows)
        {
            values.EnsureCapacity(expectedRows);
            double[] targets = rows.Split.Targets;
            foreach (int row in rows.Split.TrainingRows)
            {
                if (weight is [] || rows[0].Numbers[row] > 0) values.Add(target.Clamp(targets[row]));
            }
        }
    }
}
