using TorchSharp.Utils;

namespace Skein.Training.Data;

/// <summary>Turns the sampler of a TorchSharp data loader into a fixed list of samples, which the trainer can shuffle and shard.</summary>
internal static class LoaderSampler
{
    // A sampler that repeats a dataset more often is taken to be endless.
    private const int MostRepeats = 1000;

    private const int MostSamples = 1 << 28;

    /// <summary>Returns the sampler's indices; null if it selects the whole dataset.</summary>
    /// <param name="sampler">The sampler, which is enumerated up to three times.</param>
    /// <param name="count">The dataset's number of samples.</param>
    /// <exception cref="ArgumentException">The sampler is empty, or has an index outside the dataset.</exception>
    /// <exception cref="NotSupportedException">The sampler is endless, or selects other samples each time.</exception>
    public static long[]? Read(IEnumerable<long> sampler, int count)
    {
        if (sampler is FisherYatesShuffler || sampler.SequenceEqual(Enumerable.Sequence(0L, count - 1, 1))) return null;
        int limit = (int)Math.Min(MostSamples, (long)MostRepeats * count);
        long[] indices = [.. sampler.Take(limit)];
        long[] again = [.. sampler.Take(limit)];
        // A sampler that shuffles may give each rank another order.
        if (!indices.SequenceEqual(again))
        {
            Array.Sort(indices);
            Array.Sort(again);
        }

        if (indices.Length == limit || !indices.SequenceEqual(again))
        {
            throw new NotSupportedException(
                "the loader's sampler is endless or selects other samples each time, so ranks and resumed runs could not agree on them: "
                + "create the loader without it, and call Subset or Weighted on the dataset");
        }

        return indices.Length > 0 && !indices.AsSpan().ContainsAnyExceptInRange(0, count - 1L)
            ? indices
            : throw new ArgumentException($"the loader's sampler needs at least one index, and all from 0 to {count - 1}", nameof(sampler));
    }
}
