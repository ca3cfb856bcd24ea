using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>The mean weights by which encoding divides, because learning rates and penalties assume weights of about 1.</summary>
/// <param name="Training">That of the training rows.</param>
/// <param name="Test">That of the test data; null if there is none, or it has no weights.</param>
internal sealed record MeanWeights(double Training, double? Test = null);

/// <summary>Checks the weight column, if there is one, and weights the target's shares or mean.</summary>
internal sealed class WeightStage : StatisticStage<WeightSums>
{
    public override TablePass Pass => TablePass.Training;

    protected override IEnumerable<WeightSums> CreateStatistics(TableDraft draft) =>
        RowWeights.SpecIn(draft.Table, draft.Roles.Weight).Select(weight => new WeightSums(draft.Target, weight));

    protected override void Apply(TableDraft draft, WeightSums[] statistics)
    {
        if (statistics is not [var sums]) return;
        sums.Check(draft.Table, draft.Notices);
        Target target = draft.Target;
        double[] means = sums.AverageOutcomes();
        draft.Set(target.IsClassification ? target with { Shares = means } : target with { Mean = (float)means[0] });
        draft.Set(new MeanWeights(sums.AverageWeight(RowRole.Training)));
    }
}

/// <summary>Checks the weights of the test data.</summary>
internal sealed class TestWeightStage : StatisticStage<WeightSums>
{
    public override TablePass Pass => TablePass.Test;

    protected override IEnumerable<WeightSums> CreateStatistics(TableDraft draft) => draft.ScoredTest is { } test
        ? RowWeights.SpecIn(test, draft.Roles.Weight).Select(weight => new WeightSums(draft.Target, weight))
        : [];

    protected override void Apply(TableDraft draft, WeightSums[] statistics)
    {
        if (draft.ScoredTest is not { } test) return;
        draft.Notices.AddRange(RowWeights.NoteAbsent(test, draft.Target));
        if (statistics is not [var sums]) return;
        sums.Check(test, draft.Notices);
        draft.Set(draft.Get<MeanWeights>() with { Test = sums.AverageWeight(RowRole.Test) });
    }
}
