using Skein.Data.Tables;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Chooses the <see cref="TableDraft.Inputs"/>, and opens the test data with the notation of the training data.</summary>
internal sealed class InputStage : DecisionStage
{
    public static InvalidDataException NoInputs(Table table) => new(
        $"{table.Name} has no column to learn from: all but the target are ignored, constant or identifiers; --column NAME:TYPE overrides "
        + "a type");

    protected override void Apply(TableDraft draft)
    {
        draft.Inputs = draft.Plan.Initial is { } initial ? KeptColumns.ProfilesOf(initial, draft.Table, draft.Profile) : Choose(draft);
        draft.Test = draft.Files.Test?.As(draft.Profile.Reading).ShareOf(draft.Table.Group);
        if (draft.Test is not null) RowLimit.CheckDeclared(draft.Test);
    }

    // Sorted, so that the order of a file's columns, or a column that moved into folder names, does not change the model.
    private static ColumnProfile[] Choose(TableDraft draft)
    {
        string target = draft.Table.GetColumn(draft.Roles.Target);
        return
        [
            .. draft.Profile.Columns
                .Where(column => column.Name != target && column.Type != ColumnType.Identifier)
                .OrderBy(static column => LocalFiles.NaturalKey(NameLookup.Simplify(column.Name)), StringComparer.Ordinal)
                .ThenBy(static column => column.Name, StringComparer.Ordinal),
        ];
    }
}
