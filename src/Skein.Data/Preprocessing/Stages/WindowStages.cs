using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Series;
using Skein.Preprocessing.Series;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>The columns of a table before its window is added.</summary>
/// <param name="Profiles">All inputs.</param>
/// <param name="Windowed">The names of those that get the window's statistics.</param>
/// <param name="Rows">The number of the table's rows.</param>
internal sealed record WindowInputs(IReadOnlyList<ColumnProfile> Profiles, string[] Windowed, long Rows)
{
    /// <summary>Whether those columns are counters. They get only their slope, even without <c>--window</c>.</summary>
    public bool AreCounters { get; init; }
}

/// <summary>Finds the <see cref="WindowInputs"/> for <c>--window</c>: every number input that varies.</summary>
internal sealed class WindowInputStage : DecisionStage
{
    public override TablePass Pass => TablePass.Types;

    public static WindowInputs Find(TableDraft draft)
    {
        Table table = draft.Table;
        ColumnRoles roles = draft.Roles;
        string?[] others = [.. roles.Ignored, .. roles.ListSplitColumns(table), table.FindColumn(roles.Target), roles.Weight];
        var profile = TableProfile.Infer(draft.Types, roles.Types, others.OfType<string>());
        string[] numbers =
        [
            .. from column in profile.Columns
               where column.Type == ColumnType.Number && column.Min < column.Max
               select column.Name,
        ];
        return new(profile.Columns, numbers, profile.Rows);
    }

    protected override void Apply(TableDraft draft)
    {
        Table table = draft.Table;
        // A table that was opened for an initial model has that model's window already.
        if (draft.Plan.Window is null || table.Window is not null) return;
        WindowInputs inputs = Find(draft);
        if (inputs.Windowed is [])
        {
            throw new InvalidDataException(
                $"{table.Name} has no input of numbers for --window or --model spikes, which need a number that varies: remove the option, "
                + "or declare one with --column NAME:number");
        }

        draft.Set(inputs);
    }
}

/// <summary>
/// Replaces the tables by ones that have the window's statistics as further columns. Those tables sort their series over the ranks
/// themselves, as they do for predictions.
/// </summary>
internal sealed class WindowStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        if (draft.Plan.Window is null && draft.Find<WindowInputs>() is null) return;
        SeriesWindow window = draft.Table.Window ?? CreateWindow(draft);
        if (window.TimeColumn is { Notation: TimeNotation.Number }) AvoidSplitByAge(draft);
        draft.Table = draft.Table.With(window);
        draft.Files = draft.Files with { Test = draft.Files.Test?.With(window) };
    }

    private static SeriesWindow CreateWindow(TableDraft draft)
    {
        const int RowsOfSlope = 2;
        WindowInputs inputs = draft.Get<WindowInputs>();
        int rows = inputs.AreCounters ? Math.Max(RowsOfSlope, draft.Plan.Window ?? 0) : draft.Plan.Window!.Value;
        IReadOnlyList<WindowStatistic> statistics = inputs.AreCounters ? [WindowStatistic.FullSlope] : draft.Plan.WindowStatistics;
        ColumnRoles roles = draft.Roles;
        string[] groups = draft.Table.GetColumns(roles.Group);
        string? series = groups is [] ? null : string.Join(',', groups);
        TimeColumn? time = roles.Time is null ? null : SeriesRows.InferTime(draft.Table, roles.Time, roles.Types);
        return new(rows, inputs.Windowed, statistics, series, time)
        {
            GroupColumns = groups.Length > 1 ? groups : null,
        };
    }

    // A split by a time such as an engine's cycles would hold out old age.
    private static void AvoidSplitByAge(TableDraft draft)
    {
        if (draft.Roles is not { Group: { } group, Time: { } time }) return;
        bool isAge = SeriesOrder.IsAge(draft.Table, group, time);
        if (!isAge) return;
        draft.Roles = draft.Roles with { Time = null };
        draft.Notices.Add(
            NoticeCode.UnusedColumn, $"'{time}' counts from the start of each '{group}', so it only orders the rows of a series");
    }
}
