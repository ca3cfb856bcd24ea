using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Anomalies;

/// <summary>Leaves out the <see cref="Counters"/>, unless the detector would have nothing else to score.</summary>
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
        ColumnProfile[] scored = UnscoredColumnStage.ListScored(draft);
        string[] counters = Counters.Plan(draft, scored).Find(statistics);
        if (counters is []) return;

        // A window reads counters only if there are no other numbers.
        bool areWindowed = counters.Intersect(draft.Table.Window?.Columns ?? []).Any();
        if (counters.Length < scored.Length && !areWindowed)
        {
            LeaveOut(draft, counters, "keeps rising or falling");
            return;
        }

        draft.Notices.Add(NoticeCode.OnlyCounters,
            $"{draft.Table.Name} has only counters to score ({NameLookup.List(counters)}), so later rows may all be anomalies: train on "
            + "their differences from row to row");
    }
}

/// <summary>Gives the <see cref="Counters"/> no window, unless there are no other numbers.</summary>
internal sealed class WindowCounterStage : StatisticStage<FirstCells>
{
    public override TablePass Pass => TablePass.Preview;

    protected override IEnumerable<FirstCells> CreateStatistics(TableDraft draft) =>
        draft.Find<WindowInputs>() is { } inputs ? Counters.Plan(draft, inputs.Profiles).CreateStatistics() : [];

    protected override void Apply(TableDraft draft, FirstCells[] statistics)
    {
        if (statistics is []) return;
        WindowInputs inputs = draft.Get<WindowInputs>();
        string[] counters = Counters.Plan(draft, inputs.Profiles).Find(statistics);
        string[] sensors = [.. inputs.Windowed.Except(counters)];
        if (sensors is not []) draft.Set(inputs with { Windowed = sensors });
    }
}
