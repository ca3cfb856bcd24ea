using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Anomalies;

/// <summary>Counts the rows, and sets the target that stands in for labels. It takes the place of the <see cref="TargetStage"/>.</summary>
internal sealed class UnlabeledStage : StatisticStage<TargetCensus>
{
    public override TablePass Pass => TablePass.Labels;

    protected override IEnumerable<TargetCensus> CreateStatistics(TableDraft draft) => [new(skipsBadRows: false)];

    protected override void Apply(TableDraft draft, TargetCensus[] statistics)
    {
        long rows = statistics[0].Rows;
        if (rows == 0) throw new InvalidDataException($"{draft.Table.Name} has no rows");
        draft.ClassRows = [rows];
        var target = new Target(Table.NoTarget);
        draft.Set(draft.Plan.Numbers == NumberFeatures.Raw ? target.Unscaled() : target);
    }
}
