namespace Skein.Data.Anomalies;

/// <summary>Leaves out the time column, dates and texts, because nearly every new value there is unlike the old ones.</summary>
internal sealed class UnscoredColumnStage : DecisionStage
{
    public static bool Includes(ColumnType type) => type is ColumnType.DateTime or ColumnType.Text or ColumnType.Sequence;

    /// <summary>Returns the column that orders the rows, or null. A window's time does so even where it does not split them.</summary>
    public static string? FindTime(TableDraft draft) => draft.Roles.Time ?? draft.Table.Window?.TimeColumn?.Name;

    /// <summary>Returns the inputs that are neither the detector's context nor the statistics of a window.</summary>
    public static ColumnProfile[] ListScored(TableDraft draft)
    {
        DetectorContext context = draft.Find<DetectorContext>() ?? new();
        IEnumerable<ColumnProfile> stored = draft.Inputs.ExceptBy(draft.Table.Window?.AddedColumns() ?? [], static column => column.Name);
        return [.. stored.Where(column => !context.Includes(column.Name))];
    }

    protected override void Apply(TableDraft draft)
    {
        bool mayReadTime = draft.Plan.Initial is not null || draft.Find<DetectorContext>()?.Clock is not null;
        if (!mayReadTime && FindTime(draft) is { } given)
        {
            string time = draft.Table.GetColumn(given);
            draft.LeaveOut([time], $"'{time}' only orders the rows, and is not an input of the model");
        }

        string[] others = [.. ListScored(draft).Where(static column => Includes(column.Type)).Select(static column => column.Name)];
        if (others is []) return;
        bool hasUnusedTime = FindTime(draft) is null && ListScored(draft).Any(static column => column.Type == ColumnType.DateTime);
        string advice = hasUnusedTime ? "; with --time-column, skein train allows for a daily or weekly cycle" : "";
        draft.LeaveOut(others, $"left out {NameLookup.List(others)}: --task anomaly scores no dates, texts or sequences{advice}");
    }
}
