using Skein.Collectives;
using Skein.TestKit;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Tests;

public sealed class SharedGatherTests
{
    // Fifteen integers fit beside their length.
    [Theory]
    [InlineData(0, 0)]
    [InlineData(15, 1)]
    [InlineData(16, 1)]
    [InlineData(2, 1000)]
    public void Short_and_long_values_arrive_in_rank_order(int first, int last)
    {
        int[][] values = [[.. Enumerable.Range(-20, first)], [], [.. Enumerable.Range(7, last)]];
        Ranks.Run(3, TransportKind.Tcp, group =>
        {
            var reading = new SharedReading(group);
            Assert.Equal(values, reading.Gather(values[group.Rank]));
            Assert.Equal([.. values[0], .. values[2]], reading.Concat(values[group.Rank]));
        });
    }
}
