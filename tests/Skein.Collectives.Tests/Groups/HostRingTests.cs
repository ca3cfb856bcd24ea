using System.Numerics;
using Skein.Collectives.Primitives;
using Skein.Collectives.Simulation;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Groups;

/// <summary>The default algorithms for large parts on five or more hosts.</summary>
[Trait("Tier", "Full")]
public sealed class HostRingTests
{
    private const int Hosts = 6;

    private static readonly NetworkEmulation Distant = new(double.PositiveInfinity, TimeSpan.FromMilliseconds(5));

    [Theory]
    [InlineData(false, 120_005)]
    [InlineData(true, 120_005)]
    // More than one segment of each part.
    [InlineData(true, 4_300_001, Traits = ["Duration", "Long"])]
    public void Near_and_distant_hosts_sum_each_part_in_ring_order(bool isDistant, int length) => Ranks.Run(
        Hosts, TransportKind.Tcp,
        group =>
        {
            float[] buffer = [.. Enumerable.Range(0, length).Select(i => Value(group.Rank, i))];
            var part = new float[EvenParts.Length(length, Hosts, group.Rank)];
            var gathered = new float[length];

            group.ReduceScatter<float>(buffer, part);
            group.AllGather<float>(part, gathered);
            group.AllReduce(buffer.AsSpan());

            float[] expected = [.. Enumerable.Range(0, Hosts).SelectMany(SumPart)];
            Assert.True(expected.AsSpan().SequenceEqual(buffer));
            Assert.True(expected.AsSpan().SequenceEqual(gathered));

            IEnumerable<float> SumPart(int owner) =>
                from i in Enumerable.Range((int)EvenParts.Start(length, Hosts, owner), (int)EvenParts.Length(length, Hosts, owner))
                select Enumerable.Range(owner + 1, Hosts).Aggregate(0f, (sum, rank) => sum + Value(rank % Hosts, i));
        },
        options => options with { Emulation = isDistant ? Distant : null });

    /// <summary>Each letter is the host of one rank.</summary>
    [Theory]
    [InlineData("aabbccddeee", false)]
    [InlineData("abcdeff", true)]
    public void Averages_count_the_ranks_of_each_host(string hosts, bool isDistant) => Ranks.Run(
        hosts.Length, isDistant ? TransportKind.Tcp : TransportKind.Auto,
        static group =>
        {
            float[] buffer = [.. Enumerable.Range(0, 200_003).Select(i => (float)((i % 101) + (2 * group.Rank)))];

            group.AllReduce(buffer.AsSpan(), ReduceOperation.Average);

            Assert.Equal("hierarchical", group.AlgorithmOf<float>(buffer.Length));
            Assert.Equal(Enumerable.Range(0, buffer.Length).Select(i => (float)((i % 101) + group.WorldSize - 1)), buffer);
        },
        options => options with { HostId = $"{hosts[options.Rank]}", Emulation = isDistant ? Distant : null });

    // In bfloat16, 256 + 1 is 256. So the result shows the order of the additions.
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public unsafe void Only_gradients_take_the_ring_in_16_bits(bool isDistant) => Ranks.Run(
        8, TransportKind.Tcp,
        static group =>
        {
            // The first part's sum starts at rank 1, and ends at rank 0.
            BFloat16[] gradients = [.. Enumerable.Repeat((BFloat16)(group.Rank == 1 ? 256f : 1f), 300_000)];
            BFloat16[] others = [.. gradients];

            fixed (BFloat16* address = gradients)
            {
                var range = new NativeRange<BFloat16>(address, gradients.Length);
                group.AllReduceNative(range, ReduceOperation.Average, toleratesRounding: true, inBackground: false, file: "", line: 0);
            }

            group.AllReduce(others.AsSpan(), ReduceOperation.Average);

            Assert.Equal(256f / 8, (float)gradients[0]);
            Assert.InRange((float)others[0], 260f / 8, 264f / 8);
        },
        options => options with { Emulation = isDistant ? Distant : null });

    [Fact]
    public void Parts_of_any_length_are_gathered() => Ranks.Run(Hosts, TransportKind.InProcess, static group =>
    {
        int[] counts = [0, 70_001, 0, 5, 300_000, 0];
        int first = counts.Take(group.Rank).Sum();
        var all = new int[counts.Sum()];

        group.AllGather<int>([.. Enumerable.Range(first, counts[group.Rank])], all, counts);

        Assert.Equal(Enumerable.Range(0, all.Length), all);
    });

    [Fact]
    public void A_rank_that_names_the_ring_does_not_match_the_default() => Ranks.Run(
        Hosts, TransportKind.Tcp,
        static group => Assert.Throws<CollectiveMismatchException>(() => group.AllReduce(new float[120_000].AsSpan())),
        static options => options with { Algorithm = options.Rank == 2 ? AllReduceAlgorithm.Ring : AllReduceAlgorithm.Auto });

    [Theory]
    [InlineData(7, 3)]
    [InlineData(16, 4)]
    public void Distant_hosts_take_fewer_steps_than_Brucks_algorithm_for_the_same_bytes(int hosts, int depth)
    {
        const long Bytes = 4 << 20;

        (double seconds, _, long crossed) = new SimulatedCluster(hosts, hosts) { Latency = TimeSpan.FromSeconds(1) }.AllReduce(Bytes);

        Assert.Equal(1 + depth, seconds, 0.01);
        Assert.Equal(2 * (hosts - 1), (double)crossed / Bytes, 0.02);
    }

    [Theory]
    [InlineData(10e9, 0.1)]
    [InlineData(100e6, 20)]
    public void Near_and_distant_hosts_keep_their_links_full(double bitsPerSecond, double milliseconds)
    {
        const long Bytes = 16 << 20;
        var cluster = new SimulatedCluster(16, 16)
        {
            BytesPerSecond = bitsPerSecond / 8,
            Latency = TimeSpan.FromMilliseconds(milliseconds),
        };

        double ofLink = 2 * Bytes * 15 / 16 / cluster.BytesPerSecond;

        Assert.InRange(cluster.AllReduce(Bytes).Seconds, ofLink, ofLink / 0.85);
    }

    private static float Value(int rank, int i) => 1f / (1 + rank + i);
}
