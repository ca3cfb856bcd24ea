using System.Collections.Concurrent;
using System.Numerics;
using System.Runtime.InteropServices;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Groups;

/// <summary>Rounding makes the order of adding visible: all ranks, and all runs, have to agree to the last bit.</summary>
[Trait("Tier", "Full")]
public sealed class DeterminismTests
{
    // The same for all jobs.
    private static readonly ConcurrentDictionary<(int Length, int Rank), Lazy<float[]>> Contributed = new();
    private static readonly ConcurrentDictionary<(int Length, int Ranks), Lazy<(double[] Exact, double[] Magnitudes)>> Sums = new();

    [Theory]
    [MemberData(nameof(CollectiveTests.JobsAndAlgorithms), MemberType = typeof(CollectiveTests))]
    public void All_ranks_and_all_runs_give_the_same_bits(TransportKind transport, int worldSize, AllReduceAlgorithm algorithm)
    {
        byte[] first = Bits(transport, worldSize, algorithm), second = Bits(transport, worldSize, algorithm);
        Assert.Equal(first, second);
    }

    private static byte[] Bits(TransportKind transport, int worldSize, AllReduceAlgorithm algorithm)
    {
        byte[][] results = new byte[worldSize][];
        Ranks.Run(
            worldSize, transport,
            group =>
            {
                List<byte> bits = [];
                foreach (int length in new[] { 1, 1009, 70_001 })
                {
                    float[] floats = [.. Values(length, group.Rank)];
                    BFloat16[] brain = [.. floats.Select(value => (BFloat16)value)];
                    (double[] exact, double[] magnitudes) =
                        Sums.GetOrAdd((length, worldSize), _ => new(() => Sum(length, worldSize))).Value;

                    group.AllReduce(floats.AsSpan());
                    group.AllReduceAsync(brain.AsMemory(), ReduceOperation.Average).Wait();
                    for (int i = 0; i < length; i++)
                    {
                        if (Math.Abs(exact[i] - floats[i]) <= magnitudes[i] * worldSize * 1.2e-7) continue;
                        Assert.Fail($"[{i}] of {length} is {floats[i]} instead of {exact[i]}");
                    }

                    bits.AddRange(MemoryMarshal.AsBytes(floats.AsSpan()));
                    bits.AddRange(MemoryMarshal.AsBytes(brain.AsSpan()));
                }

                results[group.Rank] = [.. bits];
            },
            options => options with { Algorithm = algorithm });
        Assert.All(results, result => Assert.Equal(results[0], result));
        return results[0];
    }

    private static float[] Values(int length, int rank) => Contributed.GetOrAdd((length, rank), static what => new(() =>
    {
        Random random = new(what.Length + what.Rank);
        float[] values = new float[what.Length];
        for (int i = 0; i < values.Length; i++) values[i] = (float)((random.NextDouble() - 0.5) * Math.Pow(10, random.Next(-6, 6)));
        return values;
    })).Value;

    private static (double[] Exact, double[] Magnitudes) Sum(int length, int worldSize)
    {
        double[] exact = new double[length], magnitudes = new double[length];
        for (int rank = 0; rank < worldSize; rank++)
        {
            foreach ((int i, float value) in Values(length, rank).Index())
            {
                exact[i] += value;
                magnitudes[i] += Math.Abs(value);
            }
        }

        return (exact, magnitudes);
    }
}
