using System.Globalization;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Checks;
using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Finds the target's classes, or the limits of its numbers, and refuses a target that cannot be learned.</summary>
internal sealed class TargetStage : StatisticStage<TargetCensus>
{
    public override TablePass Pass => TablePass.Labels;

    /// <summary>Whether an <see cref="OutlierStage"/> finds the limits instead, under the rules that have one.</summary>
    public bool PrecedesOutlierStage { get; init; }

    protected override IEnumerable<TargetCensus> CreateStatistics(TableDraft draft) => [new(draft.Table.Options.SkipBadRows)];

    protected override void Apply(TableDraft draft, TargetCensus[] statistics)
    {
        TargetCensus census = statistics[0];
        (string name, ColumnKind kind) = draft.Labeling[^1];
        if (census.Rows == 0) throw new InvalidDataException($"{draft.Table.Name} has no row with a value in the target '{name}'");
        (Target target, long[] classRows) = kind == ColumnKind.Text ? FindClasses(draft, name, census) : FindLimits(draft, name, census);
        draft.ClassRows = classRows;
        draft.Set(AddMetric(draft, target with { WeightColumn = draft.Roles.Weight }));

        long skipped = draft.Profile.Rows - census.Rows;
        if (skipped <= 0) return;
        string weight = draft.Roles.Weight is null ? "" : " or a valid weight";
        draft.Notices.Add(NoticeCode.UnusedRows, $"skipped {Plural.Count(skipped, "row")} without a value in '{name}'{weight}");
    }

    private (Target Target, long[] Rows) FindLimits(TableDraft draft, string name, TargetCensus census)
    {
        TablePlan plan = draft.Plan;
        if (census.Min == census.Max) throw Constant(draft, name, census.Min.ToString(CultureInfo.InvariantCulture), census.Rows);
        if (plan.PositiveLabel is not null) throw new ArgumentException($"--positive needs classes, but '{name}' is a number");
        Target target = (plan.InitialTarget ?? new(name)) with { Low = null, High = null };
        draft.Set(census);
        if (PrecedesOutlierStage && !draft.Table.Options.KeepsEarlierReadings) TargetStatistics.RefuseUnreachable(target, census.Numbers);
        if (PrecedesOutlierStage && plan.Rules.TestsTailsForOutliers) TargetStatistics.CheckRange(target, census.Numbers, draft.Notices);
        else if (plan.Rules.ClampsExtremeTargets) target = TargetStatistics.Check(target, census.Numbers, draft.Notices);
        return (target, [census.Rows]);
    }

    private static (Target Target, long[] Rows) FindClasses(TableDraft draft, string name, TargetCensus census)
    {
        if (census.MissingWord is { } word)
        {
            draft.Notices.Add(NoticeCode.AmbiguousValues, $"in the target '{name}', {LabelCheck.ExplainMissing(word)}");
        }

        LabelCheck.RefuseLists(name, census.Spellings, draft.Notices);
        const int Limit = TargetCensus.MaxLabels;
        if (census.Spellings.Count > Limit) throw TooMany($"more than the limit of {Limit} different values");

        Target? initial = draft.Plan.InitialTarget;
        // An initial model may have a class for each spelling. Otherwise the labels find its classes in any letter case.
        bool mergesWords = initial is null && !draft.Table.Options.KeepsEarlierReadings;
        (string Label, long Rows)[] classes = TargetFit.Classes(census.Spellings, mergesWords, draft.Notices);
        if (classes.Length == 1 && initial is null) throw Constant(draft, name, classes[0].Label, census.Rows);
        int newClasses = classes.Length - (initial?.Width ?? 0);
        if (newClasses > 0.75 * census.Rows) throw TooMany($"{classes.Length} different values in {census.Rows} rows");
        return TargetFit.Of(name, classes, initial, draft.Plan.PositiveLabel, draft.Notices);

        InvalidDataException TooMany(string count) => new(
            $"the target '{name}' of {draft.Table.Name} has {count}, too many for classes: choose another --target, add rows, or pass "
            + "--task regression if it holds quantities");
    }

    /// <summary>Returns the target with the plan's metric. Without one, an initial model's is kept.</summary>
    private static Target AddMetric(TableDraft draft, Target target)
    {
        string? metric = draft.Plan.Metric ?? target.Metric;
        if (metric is null) return target;
        string[] names = target.IsClassification ? ["accuracy", "auc", "average_precision", "f1"] : ["rmse", "mae", "r2"];
        if (!names.Contains(metric))
        {
            string kind = target.IsClassification ? "classes" : "numbers";
            string problem = target.IsClassification && metric is "precision" or "recall"
                ? "which a useless model can maximize (f1 balances precision and recall, and --threshold trades one for the other)"
                : $"which Skein cannot optimize for the {kind} in '{target.Name}'";
            throw new ArgumentException($"--metric is {metric}, {problem}; choose one of: {string.Join(", ", names)}");
        }

        if (draft.Plan.Metric is null) draft.Notices.Add(NoticeCode.InheritedOption, $"--metric {metric} is kept from the initial model");
        target = target with { Metric = metric };
        if (target.OptimizesDecisions) target = target with { Threshold = null };
        return target.DecidingAt(draft.Plan.Threshold);
    }

    private static InvalidDataException Constant(TableDraft draft, string name, string value, long rows) => new(
        $"the target '{name}' is constant: it is '{value}' in all {rows} rows of {draft.Table.Name}, so there is nothing to learn");
}
