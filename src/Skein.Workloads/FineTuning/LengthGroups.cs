using Skein.Core.Numerics;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// A random order in which neighbors have similar lengths, so that batches need little padding. It does not depend on the batch size or
/// the number of ranks.
/// </summary>
/// <remarks>A batch is padded to its longest sequence. Pipelines pad all batches to the same length.</remarks>
internal static class LengthGroups
{
    private const int GroupSize = 32, GroupsPerPool = 32;

    public static EpochOrder Shuffle(int count, Func<int, int> lengthOf, long seed, int epoch)
    {
        var random = new SplitMix64(seed, epoch);
        long[] samples = [.. Enumerable.Range(0, count).Select(static index => (long)index)];
        random.Shuffle<long>(samples);

        // The remainder comes last, so that batches stay aligned with the groups.
        int whole = samples.Length - (samples.Length % GroupSize);
        long[][] groups =
        [
            .. samples.Take(whole).Chunk(GroupSize * GroupsPerPool)
                .SelectMany(pool => pool.OrderBy(sample => lengthOf((int)sample)).Chunk(GroupSize)),
        ];
        random.Shuffle<long[]>(groups);
        foreach ((int index, long[] group) in groups.Index())
        {
            // Otherwise the same rank would always get the longer half.
            random.Shuffle<long>(group);
            group.CopyTo(samples, index * GroupSize);
        }

        return (start, order) => samples.AsSpan((int)start, order.Length).CopyTo(order);
    }
}
