using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Jobs;

// The options of data whose rows form series.
public sealed partial record JobSpec
{
    /// <summary>
    /// Number of rows, from 1 to 10,000, whose statistics become further inputs of a table's row: the row and those before it in its
    /// series. <see cref="GroupColumn"/> names the series, and <see cref="TimeColumn"/> orders it. Default: no window, or 30 for the
    /// anomaly model <c>spikes</c>, which needs at least 9.
    /// </summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Model, "--window", "N",
        "Give each row statistics of the N rows up to it in its series (--group-column, --time-column) [default: none, or 30 for "
        + "--task anomaly --model spikes]", AtLeast = 1, AtMost = SeriesWindow.MaxRows, For = StrategySet.Workers)]
    public int? Window { get; init; }

    /// <summary>Number of steps, from 1 to 10,000, that the task <c>forecast</c> predicts for each series. That task needs it.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Model, "--horizon", "H", "Steps to forecast for each series; required for --task forecast",
        AtLeast = 1, AtMost = ForecastPlan.LongestHorizon, For = StrategySet.Workers)]
    public int? Horizon { get; init; }

    /// <summary>
    /// Period over which a forecast sums its target: <c>hour</c>, <c>day</c>, <c>week</c> (from Monday) or <c>month</c>. A period without
    /// rows counts as zero. The model does the same to every history. Default: each row is one step.
    /// </summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--frequency", "PERIOD", "Combine a forecast's rows by hour, day, week or month; see --per-period",
        Choices = ["hour", "day", "week", "month"], For = StrategySet.Workers)]
    public string? Frequency { get; init; }

    /// <summary>
    /// How <see cref="Frequency"/> combines the rows of a period: <c>sum</c> (the default), <c>mean</c>, <c>count</c> or <c>last</c>. A
    /// count needs no <see cref="Target"/>. For a mean or a last value, a period without rows is a gap instead of zero.
    /// </summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--per-period", "KIND",
        "How --frequency combines a period's rows: sum, mean, count or last [default: sum]", Choices = ["sum", "mean", "count", "last"],
        Noun = "aggregate", For = StrategySet.Workers)]
    public string? PerPeriod { get; init; }

    /// <summary>
    /// Columns whose values a forecast knows in advance, such as a planned price. An entry may list several, separated by commas. Default:
    /// those that the data has for a whole horizon after its last target.
    /// </summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Model, "--known-columns", "A,B",
        "Columns that a forecast knows in advance [default: those filled for a horizon after the last target]", For = StrategySet.Workers)]
    public IReadOnlyList<string>? KnownColumns { get; init; }
}
