using Skein.Data.Tables.Inference;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Chooses between classification and regression, unless the user has, and sets the <see cref="TableDraft.Labeling"/>.</summary>
internal sealed class TargetKindStage : DecisionStage
{
    private const int MaxNumericClasses = 20;

    protected override void Apply(TableDraft draft)
    {
        string name = draft.Table.GetColumn(draft.Roles.Target);
        bool hasClasses = draft.Roles.IsClassification ?? HoldsClasses(draft, draft.Profile.Columns.First(column => column.Name == name));
        var target = new ColumnSpec(name, hasClasses ? ColumnKind.Text : ColumnKind.Number);
        draft.Labeling = [.. RowWeights.SpecIn(draft.Table, draft.Roles.Weight), target];
    }

    private static bool HoldsClasses(TableDraft draft, ColumnProfile column)
    {
        if (column.Type is ColumnType.DateTime or ColumnType.Vector)
        {
            throw new InvalidDataException(
                $"the target '{column.Name}' is a {column.Type.ToName()} column, but a target holds classes or numbers: choose another");
        }

        bool isNumber = column is { Type: ColumnType.Number } or { Type: ColumnType.Identifier, Min: not null };
        if (!isNumber || column.Distinct <= 2) return true;
        if (!column.IsInteger) return false;

        long rows = draft.Profile.Rows;
        bool isFew = column.Distinct <= MaxNumericClasses && rows >= 3 * column.Distinct;
        bool mayBeCodes = column.Min is 0 or 1 && column.Max <= column.Distinct && rows >= 10 * column.Distinct;
        if (isFew) NoteChoice("classes", otherTask: "regression");
        else if (mayBeCodes) NoteChoice("quantities", otherTask: "classification");
        return isFew;

        void NoteChoice(string meaning, string otherTask) => draft.Notices.Add(NoticeCode.InferredTarget,
            $"the {column.Distinct} whole numbers in '{column.Name}' are treated as {meaning}; otherwise pass --task {otherTask}");
    }
}
