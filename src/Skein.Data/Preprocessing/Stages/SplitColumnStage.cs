namespace Skein.Data.Preprocessing.Stages;

/// <summary>Refuses a target, group or time column that is absent or has two purposes, before any row is read.</summary>
internal sealed class SplitColumnStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        Table table = draft.Table;
        string? absent = Array.Find(draft.Roles.ListSplitColumns(table), name => table.FindColumn(name) is null);
        if (absent is not null && draft.Plan.InitialTarget is not null)
        {
            throw new InvalidDataException(
                $"{table.Name} lacks the column '{absent}', which is to choose the held-out rows (by default, as in the initial model's "
                + "run): add it, name another with --group-column or --time-column, or pass --test-data");
        }

        draft.Roles.Check(table);
    }
}
