using Skein.Collectives.Algorithms;
using Skein.Collectives.Operations;
using Skein.Collectives.Primitives;
using Skein.Collectives.Simulation;
using Skein.Collectives.Transports;

namespace Skein.Collectives.Tests.Simulation;

/// <summary>Counts network delays in virtual time, on links whose latency is a second and whose bandwidth costs nothing.</summary>
public sealed class AllGatherHopTests
{
    [Theory]
    [InlineData(64, 8, 1)]
    [InlineData(65, 8, 7)]
    [InlineData(72, 0, 7)]
    [InlineData(128, 64 << 10, 7)]
    [InlineData(1000, 8, 10, Traits = ["Duration", "Long"])]
    [InlineData(1024, 8, 10, Traits = ["Duration", "Long"])]
    [InlineData(65, 100_000, 7)]
    [Trait("Tier", "Full")]
    public void Hops_grow_with_the_logarithm_of_the_hosts(int ranks, long part, int hops) =>
        Assert.Equal(hops, CountHops([.. Enumerable.Repeat(part, ranks)]));

    // As when one rank tells the others of an object.
    [Theory]
    [InlineData(20, 5)]
    [InlineData(200, 8)]
    [Trait("Tier", "Full")]
    public void One_long_part_among_short_ones_takes_log_hops(int ranks, int hops) =>
        Assert.Equal(hops, CountHops([.. Enumerable.Range(0, ranks).Select(static rank => rank == 3 ? 300_000L : rank % 4)]));

    private static unsafe int CountHops(long[] counts)
    {
        int ranks = counts.Length;
        int[] members = [.. Enumerable.Range(0, ranks)];
        var cluster = new SimulatedCluster(ranks, ranks) { Latency = TimeSpan.FromSeconds(1), BytesPerSecond = double.PositiveInfinity };
        var time = new VirtualTime(ranks);
        var network = new SimulatedNetwork(cluster, time);
        // No payload arrives, so the ranks can share it.
        byte[] buffer = new byte[counts.Sum()];
        time.Run(rank =>
        {
            using var transport = new SimulatedTransport(network, rank, ranks);
            using var links = new Links(transport, new SimulatedTransport.Patiently(), members, Timeout.InfiniteTimeSpan);
            fixed (byte* bytes = buffer)
            {
                var call = new CollectiveCall();
                call.Reset(CollectiveCode.AllGather, ElementTypes.Of<byte>());
                call.Input = call.Output = bytes;
                call.Count = buffer.Length;
                call.SendCounts = counts;
                links.Begin(CallSignature.Of(0, 0, call));
                BasicCollectives.AllGather(links, call, members, new HostLayout([members], rank));
            }
        });
        return (int)members.Max(rank => time[rank]);
    }
}
