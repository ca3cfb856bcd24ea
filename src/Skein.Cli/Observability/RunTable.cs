using System.Globalization;
using Skein.Core.Units;
using Skein.Hosting.Observability;
using Spectre.Console;
using Spectre.Console.Rendering;

namespace Skein.Cli.Observability;

/// <summary>A run and its ranks as a few lines of a terminal.</summary>
internal static class RunTable
{
    private const int BarWidth = 40;
    private const int MaxRanks = 16;

    // Short enough for terminals of 80 columns.
    private static readonly (string Phase, string Column)[] Phases =
    [
        ("data", "data"), ("forward", "fwd"), ("backward", "bwd"), ("communication", "wait"), ("optimizer", "opt"), ("checkpoint", "save"),
    ];

    private static readonly (string Phase, string Column)[] LearnerPhases = [("optimizer", "fit"), ("communication", "wait")];

    // Who is silent for longer waits for something.
    private static readonly TimeSpan Silence = TimeSpan.FromSeconds(5);

    /// <summary>Writes it once.</summary>
    public static void Write(TextWriter writer, RunState state, IReadOnlyList<RankState> ranks) =>
        AnsiConsole.Create(new AnsiConsoleSettings { Out = new AnsiConsoleOutput(writer) }).Write(Of(state, ranks));

    /// <summary>The run in one line.</summary>
    public static string Line(RunState state)
    {
        var progress = JobProgress.At(state.Plan, state.Step, state.Loss, (state.Epoch ?? 1) - 1);
        string speed = state.TokensPerSecond is { } tokens ? Text($"  {tokens:0} tokens/s")
            : state.SamplesPerSecond is { } samples ? Text($"  {samples:0} samples/s")
            : "";
        return $"{progress}{speed}";
    }

    /// <summary>All of it.</summary>
    public static IRenderable Of(RunState state, IReadOnlyList<RankState> ranks)
    {
        string? count = ranks.Count > 0 ? Plural.Count(ranks.Count, "rank") : null;
        string what = string.Join(" · ", new[] { state.Workload, state.Model, state.Strategy, count }.OfType<string>().Distinct());
        string generation = state.Generation > 0 ? Text($" · generation {state.Generation}") : "";
        var rows = new List<IRenderable>
        {
            new Markup($"[bold]{Markup.Escape(what)}[/][grey]{generation} · {state.Phase.ToString().ToLowerInvariant()}[/]"),
        };
        if (state.Message is { } message) rows.Add(new Text(Notice.Printable(message)));
        if (state is { Phase: RunPhase.Running, Plan.HasKnownLength: true, Steps: { } steps })
        {
            double part = Math.Min(1, (double)state.Step / steps);
            int done = (int)Math.Round(part * BarWidth);
            string bar = $"[teal]{new string('━', done)}[/][grey]{new string('━', BarWidth - done)}[/]";
            rows.Add(new Markup(Text($"{bar} {part:0 %}  {Markup.Escape(DescribeRest(state))}")));
        }

        rows.Add(new Text(Text($"{Line(state)}  {Time(state.Elapsed)}")));
        if (ranks.Count > 0) rows.Add(Table(ranks, state));
        return new Rows(rows);
    }

    private static string DescribeRest(RunState state)
    {
        if (state.Step >= state.Steps) return "scoring and saving";
        if (state.Plan.FindCandidate(state.Step + 1) is { } candidate) return $"next: {Notice.Printable(candidate)}";
        if (state.Remaining is not { } remaining) return "";
        return $"{(state.Plan.StopsEarly ? "at most " : "")}{Time(remaining)} to go";
    }

    private static Table Table(IReadOnlyList<RankState> ranks, RunState state)
    {
        (string Phase, string Column)[] phases = state.Plan.HasBatches || state.IsFederated ? Phases : LearnerPhases;
        // A candidate may take minutes.
        bool expectsSteps = state is { Phase: RunPhase.Running, Plan.Candidates: null };
        var table = new Table { Border = TableBorder.Simple };
        table.AddColumn(new TableColumn("rank").NoWrap());
        string[] columns = [Markup.Escape(state.StepName), "time", .. phases.Select(static phase => phase.Column), "cores", "memory"];
        foreach (string column in columns)
        {
            table.AddColumn(new TableColumn(column).RightAligned().NoWrap().PadRight(0));
        }

        var overview = new RankOverview(ranks);
        foreach (RankState rank in overview.Choose(MaxRanks))
        {
            string time = expectsSteps && rank.Silence > Silence
                ? $"[yellow]silent {Time(rank.Silence)}[/]"
                : Text($"{rank.StepSeconds * 1e3:0.0} ms");
            table.AddRow(
            [
                Text($"{rank.Rank}"), Text($"{rank.Step}"), time, .. phases.Select(phase => Text($"{rank.Phases[phase.Phase]:0%}")),
                Text($"{rank.Cores:0.0}"), Quantity.FormatBytes(rank.MemoryBytes),
            ]);
        }

        if (ranks.Count > MaxRanks) table.Caption = new TableTitle(Text($"{MaxRanks} of {ranks.Count:N0} ranks; {overview.Describe()}"));
        return table;
    }

    private static string Time(TimeSpan time) =>
        time.TotalHours >= 1 ? Text($"{(int)time.TotalHours}:{time:mm\\:ss}") : Text($"{time:m\\:ss}");

    private static string Text(FormattableString text) => text.ToString(CultureInfo.InvariantCulture);
}
