namespace Skein.Data.Anomalies;

/// <summary>
/// Leaves out categories that name their rows, such as "1-Jan", in a table too short for them to count as identifiers. Every held-out row
/// would have an unseen value, which would raise the threshold above all anomalies.
/// </summary>
internal sealed class RowNameStage : DecisionStage
{
    private const double MinDistinctShare = 0.9;

    public static bool NamesRows(ColumnProfile column, long rows) =>
        column.Type == ColumnType.Category && column.Distinct >= MinDistinctShare * rows;

    protected override void Apply(TableDraft draft)
    {
        if (draft.Plan.Initial is not null) return;
        Dictionary<string, ColumnType> given = draft.Roles.ResolveTypes(draft.Table);
        string[] names =
        [
            .. from column in UnscoredColumnStage.ListScored(draft)
               where NamesRows(column, draft.Profile.Rows) && !given.ContainsKey(column.Name)
               select column.Name,
        ];
        if (names is []) return;
        draft.LeaveOut(names,
            $"left out {NameLookup.List(names)}: a category that differs in nearly every row would make all new rows anomalies; "
            + "--column NAME:category keeps it");
    }
}
