using Skein.Data.Csv;
using Skein.Data.Preprocessing;
using Skein.Data.Series;

namespace Skein.Data.Anomalies;

/// <summary>Keeps only the numbers that have a <see cref="SpikeStatistic"/>, and those statistics.</summary>
internal sealed class SpikeInputStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        SeriesWindow window = draft.Table.Window!;
        string[] others = [.. draft.Inputs.Select(static column => column.Name).Except([.. window.Columns, .. window.AddedColumns()])];
        string[] unused = [.. others.Except(window.ReadColumns())];
        if (others.Except(unused).ToArray() is [_, ..] keys)
        {
            draft.LeaveOut(keys, $"{NameLookup.List(keys)} only orders the rows, and is not an input of the model");
        }

        if (unused is []) return;
        string advice = window is { TimeColumn: null } or { GroupColumn: null }
            ? "; --time-column orders the rows, and --group-column separates several series"
            : "";
        draft.LeaveOut(unused, $"left out {NameLookup.List(unused)}: --model spikes scores only numbers that vary{advice}");
    }
}
