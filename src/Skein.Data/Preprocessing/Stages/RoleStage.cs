using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Hides from the model the group column, the weight column, and any column that an initial model does not read.</summary>
internal sealed class RoleStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        draft.Roles = draft.Roles.Ignore(draft.Table.ColumnsIn(draft.Roles.Group));
        string? weight = draft.Roles.Weight ?? FindInitialWeight(draft);
        if (weight is not null) UseAsWeight(draft, draft.Table.GetColumn(weight));
        if (draft.Plan.Initial is not { } initial) return;
        draft.Roles = KeptColumns.Select(draft, initial.Columns.Select(static column => (column.Name, column.Type)));
    }

    private static string? FindInitialWeight(TableDraft draft)
    {
        if (draft.Plan.InitialTarget is not { WeightColumn: { } kept } initial) return null;
        Table table = draft.Table;
        draft.Notices.AddRange(RowWeights.NoteAbsent(table, initial));
        string? name = table.FindColumn(kept);
        bool isIgnored = draft.Roles.Ignored.Any(ignored => table.FindColumn(ignored) == name);
        return isIgnored ? null : name;
    }

    private static void UseAsWeight(TableDraft draft, string name)
    {
        if (FindOtherUse(draft, name) is { } use)
        {
            throw new ArgumentException($"--weight-column '{name}' is also {use}: give the weights a column of their own");
        }

        if (draft.Roles.Weight is null) draft.Notices.Add(NoticeCode.UnusedColumn, $"'{name}' weights the rows, as in the initial model");
        draft.Roles = draft.Roles.Ignore(name) with { Weight = name };
    }

    private static string? FindOtherUse(TableDraft draft, string weight)
    {
        ColumnRoles roles = draft.Roles;
        if (IsWeight(roles.Target)) return "the --target";
        if (draft.Table.ColumnsIn(roles.Group).Any(IsWeight)) return "the --group-column";
        if (IsWeight(roles.Time)) return "the --time-column";
        if (roles.Types.Any(given => IsWeight(given.Key) && given.Value != ColumnType.Number)) return "given another type by --column";
        if (draft.Plan.Initial?.Inputs.Any(input => IsWeight(input.Name)) == true) return "an input of the model of --init-from";
        return null;

        bool IsWeight(string? column) => column is not null && draft.Table.FindColumn(column) == weight;
    }
}
