using Skein.Collectives.Simulation;

namespace Skein.Collectives.Tests.Simulation;

/// <summary>The algorithms in virtual time, against what docs/reference/collectives.md says that they cost.</summary>
public class SimulatedClusterTests
{
    private const double Line = 1e9;
    private static readonly TimeSpan OneWay = TimeSpan.FromMilliseconds(1);

    [Theory]
    [InlineData(AllReduceAlgorithm.Ring, 1 << 20, 8, 14)]
    [InlineData(AllReduceAlgorithm.Ring, 1 << 20, 5, 8)]
    [InlineData(AllReduceAlgorithm.HalvingDoubling, 16 << 10, 8, 3)]
    [InlineData(AllReduceAlgorithm.HalvingDoubling, 17 << 10, 8, 6)]
    // The three beyond four fold into a neighbour, and get the result at the end.
    [InlineData(AllReduceAlgorithm.HalvingDoubling, 1 << 10, 7, 4)]
    [InlineData(AllReduceAlgorithm.Tree, 1 << 10, 8, 6)]
    [InlineData(AllReduceAlgorithm.Tree, 1 << 10, 64, 12)]
    [Trait("Tier", "Full")]
    public void Where_bytes_cost_nothing_the_steps_count(AllReduceAlgorithm algorithm, long bytes, int ranks, int steps)
    {
        var cluster = new SimulatedCluster(ranks, ranks) { BytesPerSecond = double.PositiveInfinity, Latency = OneWay };
        Assert.Equal(steps * OneWay.TotalSeconds, cluster.AllReduce(bytes, algorithm).Seconds, 1e-9);
    }

    [Theory]
    [InlineData(2)]
    [InlineData(7)]
    [InlineData(64)]
    [Trait("Tier", "Full")]
    public void A_ring_without_latency_takes_the_time_of_its_bytes(int ranks)
    {
        const int Bytes = 16 << 20;
        var cluster = new SimulatedCluster(ranks, ranks) { BytesPerSecond = Line, Latency = TimeSpan.Zero };
        SimulatedRun run = cluster.AllReduce(Bytes, AllReduceAlgorithm.Ring);
        double sent = 2.0 * Bytes * (ranks - 1) / ranks;
        Assert.Equal(sent, run.BytesSent, 0.001 * sent);
        Assert.Equal(ranks * sent, run.NetworkBytes, 0.001 * ranks * sent);
        Assert.Equal(sent / Line, run.Seconds, 0.01 * sent / Line);
        Assert.Equal(run, cluster.AllReduce(Bytes, AllReduceAlgorithm.Ring));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Only_the_leaders_of_hosts_use_the_network_in_two_levels()
    {
        const int Bytes = 8 << 20, Hosts = 4;
        var cluster = new SimulatedCluster(16, Hosts) { BytesPerSecond = Line, Latency = TimeSpan.Zero };
        SimulatedRun two = cluster.AllReduce(Bytes, AllReduceAlgorithm.Hierarchical);
        Assert.Equal(2.0 * Bytes * (Hosts - 1), two.NetworkBytes, 0.001 * Bytes);
        Assert.Equal(two.NetworkBytes, cluster.AllReduce(Bytes).NetworkBytes, 0.001 * Bytes);
        Assert.InRange(cluster.AllReduce(Bytes).Seconds, 0, two.Seconds);
        // All ranks of a host share its line.
        SimulatedRun halves = cluster.AllReduce(Bytes, AllReduceAlgorithm.HalvingDoubling);
        Assert.InRange(halves.Seconds, halves.NetworkBytes / Hosts / Line, 1.5 * halves.NetworkBytes / Hosts / Line);
    }

    [Fact]
    public void Gradients_are_hidden_behind_the_backward_pass_as_far_as_there_is_time()
    {
        var computing = TimeSpan.FromSeconds(0.3);
        var fast = new SimulatedCluster(8, 8) { BytesPerSecond = Line, Latency = TimeSpan.Zero };
        // 40 MB take 70 ms, of which the last of four buckets waits for the end of the backward pass.
        Assert.Equal(0.3 + 0.0175, fast.DataParallelStep(computing, 40_000_000, 10_000_000).Seconds, 1e-3);
        // 400 MB take 700 ms, from the first bucket on.
        Assert.Equal(0.1 + 0.02 + 0.7, fast.DataParallelStep(computing, 400_000_000, 40_000_000).Seconds, 1e-2);
        Assert.Equal(0.3, new SimulatedCluster(1, 1).DataParallelStep(computing, 400_000_000, 40_000_000).Seconds);
    }

    [Fact]
    public void All_wait_for_a_straggler()
    {
        var cluster = new SimulatedCluster(8, 8) { BytesPerSecond = Line, Latency = TimeSpan.Zero, Straggler = (5, 2) };
        var computing = TimeSpan.FromSeconds(0.3);
        Assert.Equal(0.6 + 0.0175, cluster.DataParallelStep(computing, 40_000_000, 10_000_000, AllReduceAlgorithm.Ring).Seconds, 3e-3);
        // The default has several partners, whose messages compete for a host's link when the ranks are out of step.
        Assert.InRange(cluster.DataParallelStep(computing, 40_000_000, 10_000_000).Seconds - 0.6, 0.0175, 1.5 * 0.0175);
    }

    [Theory]
    // What is lost takes the line a second time.
    [InlineData(0, 0.2, 0.8 * Line)]
    // Mathis et al.: 1.22 packets in a round trip, over the root of the loss.
    [InlineData(1, 0.01, 1.22 * 1448 / 0.002 / 0.1)]
    public void Lost_packets_slow_a_connection_down(int milliseconds, double loss, double bytesPerSecond)
    {
        const int Bytes = 16 << 20;
        var cluster = new SimulatedCluster(2, 2) { BytesPerSecond = Line, Latency = TimeSpan.FromMilliseconds(milliseconds), Loss = loss };
        Assert.Equal(bytesPerSecond, Bytes / cluster.AllReduce(Bytes).Seconds, 0.02 * bytesPerSecond);
    }

    [Theory]
    [InlineData(0, 1, "0 ranks")]
    [InlineData(1025, 1, "1 to 1024")]
    [InlineData(4, 5, "4 ranks on 5 hosts")]
    public void Clusters_that_cannot_be_are_refused(int ranks, int hosts, string expected) => Assert.Contains(
        expected, Assert.Throws<ArgumentException>(() => new SimulatedCluster(ranks, hosts)).Message, StringComparison.Ordinal);

    [Fact]
    public void What_cannot_be_simulated_is_refused()
    {
        var cluster = new SimulatedCluster(2, 1);
        Assert.Contains("direct", Assert.Throws<ArgumentException>(() => cluster.AllReduce(4, AllReduceAlgorithm.Direct)).Message);
        Assert.Contains("-4 bytes", Assert.Throws<ArgumentException>(() => cluster.AllReduce(-4)).Message);
    }
}
