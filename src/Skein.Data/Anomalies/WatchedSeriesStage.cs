namespace Skein.Data.Anomalies;

/// <summary>
/// Splits series with windows by their time alone. A detector watches the machines that it was trained on, so it must learn the normal
/// state of each.
/// </summary>
internal sealed class WatchedSeriesStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        if (draft.Table.Window is null || draft.Roles is not { Group: { } series, Time: not null }) return;
        draft.Roles = draft.Roles.Ignore(draft.Table.ColumnsIn(series)) with { Group = null };
        draft.Notices.Add(NoticeCode.UnusedColumn, $"'{series}' only separates the series, and is not an input of the model");
    }
}
