namespace Skein.Data.Preprocessing.Stages;

/// <summary>Infers the <see cref="TableDraft.Profile"/>.</summary>
internal sealed class TypeStage : DecisionStage
{
    public override TablePass Pass => TablePass.Types;

    public override IEnumerable<string> ListTypedColumns(TableDraft draft) =>
        draft.Table.ColumnNames.Except(draft.Roles.Ignored.Select(draft.Table.GetColumn));

    protected override void Apply(TableDraft draft)
    {
        TableProfile profile = draft.Roles.InferTypes(draft.Types);
        draft.Set(profile);
        draft.Notices.AddRange(profile.Findings);
    }
}
