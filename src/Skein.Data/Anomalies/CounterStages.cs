using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Anomalies;

/// <summary>Leaves out the <see cref="Counters"/>. If they are all that a detector has, it scores their slopes.</summary>
internal sealed class CounterStage : StatisticStage<FirstCells>
{
    public override TablePass Pass => TablePass.Preview;

    public static void LeaveOut(TableDraft draft, string[] counters, string movement) => draft.LeaveOut(counters,
        $"left out {NameLookup.List(counters)}: a number that {movement}, such as a counter or a timestamp, would make later rows "
        + "anomalies; --column NAME:number keeps it");

    protected override IEnumerable<FirstCells> CreateStatistics(TableDraft draft) =>
        draft.Plan.Initial is null ? Counters.Plan(draft, UnscoredColumnStage.ListScored(draft)).CreateStatistics() : [];

    protected override void Apply(TableDraft draft, FirstCells[] statistics)
    {
        if (statistics is []) return;
        if (draft.Table.Window is { ReadsCounters: true } slopes)
        {
            draft.LeaveOut([.. slopes.Columns],
                $"the detector scores the change of {NameLookup.List(slopes.Columns)} from row to row, because a counter's later values "
                + "would all be anomalies; --column NAME:number scores the values");
            return;
        }

        ColumnProfile[] scored = UnscoredColumnStage.ListScored(draft);
        string[] counters = Counters.Plan(draft, scored).Find(statistics);
        if (counters is []) return;

        // A stored run's window may read counters.
        bool areWindowed = counters.Intersect(draft.Table.Window?.Columns ?? []).Any();
        if (counters.Length < scored.Length && !areWindowed)
        {
            LeaveOut(draft, counters, "keeps rising or falling");
            return;
        }

        // A federation's schema has no window that could compute the changes.
        if (!draft.Plan.FollowsEachSeries) return;
        throw new InvalidDataException(
            $"{draft.Table.Name} has only counters to score ({NameLookup.List(counters)}), so all later rows would be anomalies: train on "
            + "their differences from row to row, or score the values with --column NAME:number");
    }
}

/// <summary>Gives the <see cref="Counters"/> no window if there are other numbers, and a window of slopes if there are none.</summary>
internal sealed class WindowCounterStage : StatisticStage<FirstCells>
{
    public override TablePass Pass => TablePass.Preview;

    protected override IEnumerable<FirstCells> CreateStatistics(TableDraft draft) =>
        FindCandidates(draft) is { } inputs ? Counters.Plan(draft, inputs.Profiles).CreateStatistics() : [];

    protected override void Apply(TableDraft draft, FirstCells[] statistics)
    {
        if (statistics is []) return;
        WindowInputs inputs = draft.Get<CounterCandidates>().Inputs!;
        string[] counters = Counters.Plan(draft, inputs.Profiles).Find(statistics);
        string[] sensors = [.. inputs.Windowed.Except(counters)];
        if (sensors is [] && draft.Plan.FollowsEachSeries) draft.Set(inputs with { AreCounters = true });
        else if (sensors is not [] && draft.Plan.Window is not null) draft.Set(inputs with { Windowed = sensors });
    }

    // Inferring types is collective, but the statistics are also created while they are merged.
    private static WindowInputs? FindCandidates(TableDraft draft)
    {
        if (draft.Find<CounterCandidates>() is null) draft.Set(new CounterCandidates(draft.Find<WindowInputs>() ?? FindLoneNumbers(draft)));
        return draft.Get<CounterCandidates>().Inputs;
    }

    private static WindowInputs? FindLoneNumbers(TableDraft draft)
    {
        if (draft.Plan is not { FollowsEachSeries: true, Initial: null }) return null;
        WindowInputs inputs = WindowInputStage.Find(draft);
        return inputs.Profiles.ExceptBy(inputs.Windowed, static column => column.Name).Any(IsScored) ? null : inputs;

        bool IsScored(ColumnProfile column) => column is { Type: not ColumnType.Identifier, Distinct: not 1 }
            && !UnscoredColumnStage.Includes(column.Type) && !RowNameStage.NamesRows(column, inputs.Rows);
    }

    private sealed record CounterCandidates(WindowInputs? Inputs);
}
