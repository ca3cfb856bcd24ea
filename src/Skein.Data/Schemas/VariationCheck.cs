using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Schemas;

/// <summary>Refuses a site's split if its training rows are all alike. In training, the fitting stages find that out.</summary>
internal sealed class VariationCheck : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        long rows = draft.Split.Sides.TrainingRows;
        // Only a sample that has all training rows can tell.
        if (draft.Find<KeySample>() is not { } sample || sample.CopyTargets().Length < rows) return;
        if (!draft.Inputs.Where(MayVary).Any()) throw InputStage.NoInputs(draft.Table);

        bool MayVary(ColumnProfile input, int column) => input.Type switch
        {
            ColumnType.Text or ColumnType.Sequence => sample.CopyKeys(column).Any(double.IsFinite),
            ColumnType.Vector => rows > 1,
            _ => sample.CopyKeys(column).Distinct().Count() > 1,
        };
    }
}
