using Skein.Collectives.Recording;
using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Tests.Observability;

/// <summary>
/// Clocks are compared by collectives, here of ranks whose true times are known: clocks that are off and drift, a network that is slower in
/// one direction.
/// </summary>
public sealed class RankClockTests
{
    private const int Ranks = 3;
    private static readonly RecordedGroup World = new("world", 0, [0, 1, 2]);

    [Theory]
    [InlineData(1, 20e3, 20e3)]
    [InlineData(2, 5e6, 20e3)]
    [InlineData(3, 50e3, 30e6)]
    public void The_true_offset_is_always_within_the_bounds_and_arrows_are_always_true(int seed, double there, double back)
    {
        var random = new Random(seed);
        // Hours apart, and faster or slower by up to 100 parts in a million.
        (long Offset, double Rate)[] clocks = [.. Enumerable.Range(0, Ranks).Select(_ =>
            (random.NextInt64(1_000_000_000_000_000, 1_010_000_000_000_000), 1 + (1e-4 * (random.NextDouble() - 0.5))))];
        double[,] entered = new double[1000, Ranks];
        var events = Enumerable.Range(0, Ranks).Select(static _ => new List<TraceEvent>()).ToArray();
        double now = 0;
        for (int call = 0; call < 1000; call++)
        {
            for (int rank = 0; rank < Ranks; rank++) entered[call, rank] = now + (random.NextDouble() * (rank == 1 ? 40e6 : 1e6));
            double[] ended = [.. Enumerable.Range(0, Ranks).Select(rank => Enumerable.Range(0, Ranks).Max(
                other => entered[call, other] + (other == rank ? 0 : (other < rank ? there : back) * (1 + random.NextDouble()))))];
            for (int rank = 0; rank < Ranks; rank++)
            {
                events[rank].Add(new TraceEvent(
                    TraceKind.Communication, "AllReduce", "", By(rank, entered[call, rank]), By(rank, ended[rank]), call, 4000, World));
            }

            now = ended.Max();
        }

        RankTrace[] traces = [.. events.Select(static (calls, rank) => new RankTrace(rank, "host", rank, calls))];
        RankClock[] compared = RankClock.Of(traces);
        for (int rank = 1; rank < Ranks; rank++)
        {
            for (int call = 0; call < 1000; call += 37)
            {
                double at = entered[call, rank], truth = By(0, at) - By(rank, at);
                (double min, double max) = compared[rank].OffsetAt(By(rank, at));
                Assert.InRange(truth, min - 1000, max + 1000);
                // Sooner or later each has waited for the other, so that only the network's delays are left.
                Assert.True(max - min < (2.5 * (there + back)) + 1e7, $"{max - min}");
            }
        }

        ArrivalOrder[] orders = [.. ArrivalOrder.Find(traces, compared)];
        Assert.All(orders, order =>
        {
            double truth = entered[order.LastCall.Number, order.Last] - entered[order.FirstCall.Number, order.First];
            Assert.InRange(truth, Math.Max(0, order.Min - 1e4), order.Max + 1e4);
        });
        // Rank 1 is up to 40 ms late, which no delay here hides.
        Assert.True(orders.Count(static order => order.Last == 1) > 50, $"{orders.Length}");

        long By(int rank, double time) => (long)(time * clocks[rank].Rate) + clocks[rank].Offset;
    }

    [Fact]
    public void Of_ranks_that_never_met_nothing_is_claimed()
    {
        TraceEvent alone = new(TraceKind.Communication, "AllReduce", "", 10, 20, 1, 4, World);
        RankTrace[] traces = [new(0, "host", 1, [alone]), new(1, "host", 2, [alone with { Number = 2 }])];
        RankClock[] clocks = RankClock.Of(traces);
        Assert.False(clocks[1].IsKnown);
        Assert.Equal(10, clocks[1].ToFirst(10));
        Assert.Empty(ArrivalOrder.Find(traces, clocks));
    }
}
