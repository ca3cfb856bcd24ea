using Skein.Preprocessing.Series;

namespace Skein.Data.Anomalies;

/// <summary>Keeps only the numbers that have a <see cref="SpikeStatistic"/>, and those statistics.</summary>
internal sealed class SpikeInputStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        // The draft of a federation's schema has no window.
        if (draft.Table.Window is not { } window) return;
        if (window.TimeColumn is { } time && draft.Plan.Initial is null)
        {
            draft.LeaveOut([time.Name], $"'{time.Name}' only orders the rows, and is not an input of the model");
        }

        string[] unused = [.. UnscoredColumnStage.ListScored(draft).Select(static column => column.Name).Except(window.Columns)];
        if (unused is []) return;
        string advice = window is { TimeColumn: null } or { GroupColumn: null }
            ? "; --time-column orders the rows, and --group-column separates several series"
            : "";
        draft.LeaveOut(unused, $"left out {NameLookup.List(unused)}: --model spikes scores only numbers that vary{advice}");
    }
}
