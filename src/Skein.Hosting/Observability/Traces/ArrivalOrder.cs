namespace Skein.Hosting.Observability.Traces;

/// <summary>That one rank has come to a collective before another, which the clocks prove.</summary>
/// <param name="First">The process that has waited longest, by its place among the traces.</param>
/// <param name="Last">The one that it has waited for.</param>
/// <param name="FirstCall">What the first has entered.</param>
/// <param name="LastCall">The same collective on the last.</param>
/// <param name="Min">How much earlier it was there at least, in nanoseconds: above 0.</param>
/// <param name="Max">How much at most.</param>
internal sealed record ArrivalOrder(int First, int Last, TraceEvent FirstCall, TraceEvent LastCall, double Min, double Max)
{
    /// <summary>Finds the collectives of which the order of the first and the last to come is certain.</summary>
    public static IEnumerable<ArrivalOrder> Find(IReadOnlyList<RankTrace> traces, IReadOnlyList<RankClock> clocks)
    {
        var calls = traces.SelectMany(static (trace, index) => RankClock.Calls(trace).Select(call => (call.Key, Index: index, call.Value)))
            .Where(entry => clocks[entry.Index].IsKnown).GroupBy(static entry => entry.Key);
        foreach (var ranks in calls)
        {
            (int Index, TraceEvent Call, double Min, double Max)[] entered = [.. ranks.Select(entry =>
            {
                (double min, double max) = clocks[entry.Index].OffsetAt(entry.Value.Began);
                // By the first rank's clock, from its own beginning: the numbers are small enough to be exact.
                double began = entry.Value.Began - traces[0].Events[0].Began;
                return (entry.Index, entry.Value, began + min, began + max);
            })];
            var first = entered.MinBy(static rank => rank.Max);
            var last = entered.MaxBy(static rank => rank.Min);
            if (last.Min <= first.Max) continue;
            yield return new ArrivalOrder(
                first.Index, last.Index, first.Call, last.Call, last.Min - first.Max, last.Max - first.Min);
        }
    }
}
