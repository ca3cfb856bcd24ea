using System.Numerics;
using Skein.Collectives.Primitives;
using Skein.Collectives.Simulation;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Groups;

/// <summary>The default algorithms of three hosts, and of more than four ranks.</summary>
[Trait("Tier", "Full")]
public sealed class BruckTests
{
    /// <summary>Each letter is the host of one rank.</summary>
    [Theory]
    [InlineData("abc")]
    [InlineData("abbc")]
    [InlineData("abcdefg")]
    [InlineData("aaabbbccc")]
    [InlineData("aaaaabbccc")]
    [InlineData("abcdeabcdef")]
    public void Averages_are_right_however_the_ranks_are_placed(string hosts) => Ranks.Run(
        hosts.Length, TransportKind.Auto,
        static group =>
        {
            foreach (int length in new[] { 0, 3, 1009, 9001, 700_001 })
            {
                CheckAverage(group, length, static value => value, static value => value);
                CheckAverage(group, length, static value => (Half)value, static value => (float)value);
            }
        },
        options => options with { HostId = $"{hosts[options.Rank]}" });

    [Theory]
    [InlineData(6, 1)]
    [InlineData(67, 1)]
    [InlineData(64, 8)]
    public void A_16_bit_average_is_as_precise_on_many_ranks_as_on_few(int ranks, int perHost)
    {
        const int Length = 10_000;
        var random = new Random(1);
        BFloat16[][] values = [.. Enumerable.Range(0, ranks).Select(_ => new BFloat16[Length])];
        for (int i = 0; i < Length; i++)
        {
            float center = 1 + random.NextSingle();
            foreach (BFloat16[] row in values) row[i] = (BFloat16)(center * (1 + (0.02f * random.NextSingle())));
        }

        double[] means = [.. Enumerable.Range(0, Length).Select(i => values.Average(row => (double)(float)row[i]))];

        Ranks.Run(ranks, TransportKind.Tcp, Check, options => options with { HostId = $"{options.Rank / perHost}" });

        void Check(ProcessGroup group)
        {
            var part = new BFloat16[EvenParts.Length(Length, ranks, group.Rank)];
            group.ReduceScatter<BFloat16>(values[group.Rank], part, ReduceOperation.Average);
            group.AllReduce(values[group.Rank].AsSpan(), ReduceOperation.Average);

            // The unit roundoff of bfloat16: the most that a single rounding can cost.
            Assert.InRange(MeasureError(part, EvenParts.Start(Length, ranks, group.Rank)), 0, 1.0 / 256);
            Assert.InRange(MeasureError(values[group.Rank], 0), 0, 1.0 / 256);
        }

        double MeasureError(BFloat16[] actual, long first) =>
            Math.Sqrt(actual.Select((value, i) => Math.Pow(((float)value / means[first + i]) - 1, 2)).Average());
    }

    [Theory]
    [InlineData(3)]
    [InlineData(6)]
    public void A_named_ring_sums_each_part_in_ring_order(int ranks) => Ranks.Run(ranks, TransportKind.Tcp, group =>
    {
        const int Length = 60_000;
        float[] buffer = [.. Enumerable.Range(0, Length).Select(i => Value(group.Rank, i))];
        var part = new float[Length / ranks];

        group.ReduceScatter<float>(buffer, part);
        group.AllReduce(buffer.AsSpan());

        Assert.Equal(Enumerable.Range(0, Length).Select(i => SumFrom(i / part.Length, i)), buffer);
        Assert.Equal(Enumerable.Range(group.Rank * part.Length, part.Length).Select(i => SumFrom(group.Rank + 1, i)), part);

        static float Value(int rank, int i) => 1f / (1 + rank + i);

        float SumFrom(int first, int i) => Enumerable.Range(first, ranks).Aggregate(0f, (sum, rank) => sum + Value(rank % ranks, i));
    }, static options => options with { Algorithm = AllReduceAlgorithm.Ring });

    [Fact]
    public void Every_rank_learns_of_a_call_with_other_partners() => Ranks.Run(7, TransportKind.Tcp, static group =>
        Assert.Throws<CollectiveMismatchException>(() => group.AllReduce(new float[group.Rank == 3 ? 10 : 10_000].AsSpan())));

    [Theory]
    [InlineData(7, 7, 3, 400 << 10)]
    [InlineData(100, 100, 7, 4 << 20)]
    [InlineData(96, 12, 4, 4 << 20)]
    public void An_all_reduce_has_the_steps_of_a_tree_and_the_bytes_of_a_ring(int ranks, int hosts, int depth, int bytes)
    {
        var cluster = new SimulatedCluster(ranks, hosts) { Latency = TimeSpan.FromSeconds(1) };

        (double seconds, _, long crossed) = cluster.AllReduce(bytes);

        Assert.Equal(2 * depth, seconds, 0.01);
        Assert.Equal(2 * (hosts - 1), (double)crossed / bytes, 0.02);
    }

    [Theory]
    [InlineData(3, 17 << 10)]
    [InlineData(3, 512 << 10)]
    [InlineData(12, 256 << 10)]
    public void Three_hosts_send_the_bytes_of_a_ring_in_two_steps(int ranks, int bytes)
    {
        (double seconds, _, long crossed) = new SimulatedCluster(ranks, 3) { Latency = TimeSpan.FromSeconds(1) }.AllReduce(bytes);

        Assert.Equal(2, seconds, 0.01);
        Assert.Equal(4, (double)crossed / bytes, 0.02);
    }

    // All partial sums are small integers, so nothing is rounded.
    private static void CheckAverage<T>(ProcessGroup group, int length, Func<float, T> narrow, Func<T, float> widen) where T : unmanaged
    {
        var buffer = new T[length];
        for (int i = 0; i < length; i++) buffer[i] = narrow((i % 101) + (2 * group.Rank));
        var part = new T[EvenParts.Length(length, group.WorldSize, group.Rank)];
        var gathered = new T[length];

        group.ReduceScatter<T>(buffer, part, ReduceOperation.Average);
        group.AllGather<T>(part, gathered);
        group.AllReduce(buffer.AsSpan(), ReduceOperation.Average);

        for (int i = 0; i < length; i++)
        {
            float mean = (i % 101) + group.WorldSize - 1;
            if (widen(buffer[i]) != mean || widen(gathered[i]) != mean) Assert.Fail($"[{i}] is {buffer[i]} and {gathered[i]}, not {mean}");
        }
    }
}
