using System.Collections.Concurrent;
using System.Numerics;
using Skein.Collectives.Primitives;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Groups;

/// <summary>Averages in 16-bit types are in the type's range whatever carries them, and as precise as said.</summary>
[Trait("Tier", "Full")]
public sealed class HalfAverageTests
{
    private const double LargestHalf = 65504, SmallestHalf = 1.0 / (1 << 24);

    // Ranks' values, and under minus their number the means of them: the same for all jobs.
    private static readonly ConcurrentDictionary<(Type, double Size, int Length, int Rank), Lazy<Array>> Known = new();

    public static TheoryData<TransportKind, int, AllReduceAlgorithm> Jobs()
    {
        TheoryData<TransportKind, int, AllReduceAlgorithm> data = [];
        foreach (int worldSize in new[] { 2, 3, 4, 5, 6, 7, 8 })
        {
            foreach (AllReduceAlgorithm algorithm in Enum.GetValues<AllReduceAlgorithm>())
            {
                if (algorithm == AllReduceAlgorithm.Direct) continue;
                var row = new TheoryDataRow<TransportKind, int, AllReduceAlgorithm>(TransportKind.Tcp, worldSize, algorithm);
                // Every algorithm on a power of two and on the size that is farthest above one; the default on every size.
                bool isPrimary = worldSize is 4 or 7 || algorithm == AllReduceAlgorithm.Auto;
                if (!isPrimary) row.Traits["Duration"] = ["Long"];
                data.Add(row);
            }
        }

        data.Add(TransportKind.SharedMemory, 5, AllReduceAlgorithm.Direct);
        data.Add(TransportKind.SharedMemory, 5, AllReduceAlgorithm.Ring);
        return data;
    }

    [Theory]
    [MemberData(nameof(Jobs))]
    public void Averages_of_the_largest_values_do_not_overflow(TransportKind transport, int worldSize, AllReduceAlgorithm algorithm) =>
        Ranks.Run(worldSize, transport, CheckLargest, options => options with { Algorithm = algorithm });

    /// <summary>Two ranks to a host, so that the hosts' leaders bring unequally many.</summary>
    [Theory]
    [InlineData(3)]
    [InlineData(5)]
    [InlineData(7)]
    public void Averages_over_several_hosts_do_not_overflow(int worldSize) => Ranks.Run(
        worldSize, TransportKind.Auto,
        static group =>
        {
            CheckLargest(group);
            CheckError(group, static value => (Half)value, static value => (double)value, 1000, 1.0 / (1 << 10), SmallestHalf);
        },
        static options => options with { Algorithm = AllReduceAlgorithm.Hierarchical, HostId = $"host {options.Rank / 2}" });

    [Theory]
    [MemberData(nameof(Jobs))]
    public void An_average_is_off_by_a_unit_in_the_last_place_for_each_step_at_most(
        TransportKind transport, int worldSize, AllReduceAlgorithm algorithm) =>
        Ranks.Run(
            worldSize, transport,
            static group =>
            {
                foreach (double size in new[] { LargestHalf, 1, 1e-4, 4 * SmallestHalf })
                {
                    CheckError(group, static value => (Half)value, static value => (double)value, size, 1.0 / (1 << 10), SmallestHalf);
                }

                foreach (double size in new[] { 1e37, 1, 1e-30 })
                {
                    CheckError(group, static value => (BFloat16)(float)value, static value => (float)value, size, 1.0 / (1 << 7), 0);
                }
            },
            options => options with { Algorithm = algorithm });

    private static void CheckLargest(ProcessGroup group)
    {
        // The sums of three and more are rounded; up to four times, the result is still exact.
        double allowed = group.WorldSize <= 4 ? 0 : (group.WorldSize - 1) * 32;
        foreach (int length in new[] { 1, 33, 20_001 })
        {
            foreach (float value in new[] { 30_000f, 65_504f, -65_504f })
            {
                Half[] all = [.. Enumerable.Repeat((Half)value, length)];
                group.AllReduce(all.AsSpan(), ReduceOperation.Average);
                Check(all, value);

                Half[] part = new Half[EvenParts.Length(length, group.WorldSize, group.Rank)];
                group.ReduceScatter<Half>([.. Enumerable.Repeat((Half)value, length)], part, ReduceOperation.Average);
                Check(part, value);

                Half[] rooted = [.. Enumerable.Repeat((Half)value, length)];
                group.Reduce(rooted.AsSpan(), group.WorldSize - 1, ReduceOperation.Average);
                if (group.Rank == group.WorldSize - 1) Check(rooted, value);
            }
        }

        void Check(Half[] values, float value)
        {
            foreach (Half one in values)
            {
                if (!(Math.Abs((double)one - value) <= allowed)) Assert.Fail($"{one} instead of {value}, allowed {allowed}");
            }
        }
    }

    /// <summary>Against the mean in double precision.</summary>
    private static void CheckError<T>(
        ProcessGroup group, Func<double, T> narrow, Func<T, double> widen, double size, double unit, double smallest) where T : unmanaged
    {
        foreach (int length in new[] { 257, 20_001 })
        {
            T[] actual = [.. Values(group.Rank)];
            double[] means = (double[])Known.GetOrAdd((typeof(T), size, length, -group.WorldSize), _ => new Lazy<Array>(() =>
            {
                T[][] all = [.. Enumerable.Range(0, group.WorldSize).Select(Values)];
                return Enumerable.Range(0, length).Select(i => all.Average(one => widen(one[i]))).ToArray();
            })).Value;
            group.AllReduce(actual.AsSpan(), ReduceOperation.Average);
            double allowed = (group.WorldSize - 1) * Math.Max(unit * size, smallest);
            for (int i = 0; i < length; i++)
            {
                double one = widen(actual[i]);
                if (!(Math.Abs(one - means[i]) <= allowed)) Assert.Fail($"[{i}] is {one} instead of {means[i]}, allowed {allowed}");
            }

            T[] Values(int rank) => (T[])Known.GetOrAdd((typeof(T), size, length, rank), _ => new Lazy<Array>(() =>
            {
                Random random = new((rank * 7) + length);
                return Enumerable.Range(0, length).Select(_ => narrow(size * ((2 * random.NextDouble()) - 1))).ToArray();
            })).Value;
        }
    }
}
