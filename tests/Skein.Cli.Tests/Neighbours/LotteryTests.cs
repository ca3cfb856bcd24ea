using Skein.Training.Data;

namespace Skein.Cli.Tests.Neighbours;

/// <summary>A partition keeps its skew when every sample draws its client by itself.</summary>
public sealed class LotteryTests
{
    private const int Classes = 10, Clients = 5, Draws = 1000;

    [Theory]
    [InlineData("iid")]
    [InlineData("quantity:0.5")]
    public void Without_label_skew_all_classes_have_the_same_shares(string partition)
    {
        int[][] counts = Count(partition);

        Assert.All(counts, ofClass => Assert.Equal(counts[0], ofClass));
        Assert.Equal(partition == "iid", counts[0].All(static count => count == Draws / Clients));
    }

    [Fact]
    public void Two_shards_are_two_whole_classes() =>
        Assert.Equal([0, 0, 1, 1, 2, 2, 3, 3, 4, 4], Count("shards:2").Select(static ofClass => Array.IndexOf(ofClass, Draws)).Order());

    [Theory]
    [InlineData("dirichlet:0.01", 800, 1000)]
    [InlineData("dirichlet:1000", 200, 230)]
    public void The_concentration_decides_the_largest_share_of_a_class(string partition, int min, int max) =>
        Assert.InRange(Count(partition).Average(static ofClass => ofClass.Max()), min, max);

    // Returns [class][client], for evenly spaced draws.
    private static int[][] Count(string partition)
    {
        Func<int, double, int> choose = (DataPartition.Parse(partition) ?? new EvenPartition()).CreateLottery(Classes, Clients, seed: 1);
        int[][] counts = [.. Enumerable.Range(0, Classes).Select(static _ => new int[Clients])];
        for (int label = 0; label < Classes; label++)
        {
            for (int draw = 0; draw < Draws; draw++) counts[label][choose(label, (draw + 0.5) / Draws)]++;
        }

        return counts;
    }
}
