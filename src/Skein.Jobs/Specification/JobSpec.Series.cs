namespace Skein.Jobs;

// The options of data whose rows form series.
public sealed partial record JobSpec
{
    /// <summary>
    /// Number of rows, from 1 to 10,000, whose statistics become further inputs of a table's row: the row and those before it in its
    /// series. <see cref="GroupColumn"/> names the series, and <see cref="TimeColumn"/> orders it. Default: no window.
    /// </summary>
    [JobOption(
        HelpGroup.Data, "--window", "N", "Give each row statistics of the N rows up to it in its series (--group-column, --time-column)",
        AtLeast = 1, AtMost = Data.Series.SeriesWindow.MostRows, For = Strategies.Workers)]
    public int? Window { get; init; }
}
