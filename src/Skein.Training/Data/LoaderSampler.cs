using TorchSharp.Utils;

namespace Skein.Training.Data;

/// <summary>Turns the sampler of a TorchSharp data loader into a fixed list of samples, which the trainer can shuffle and shard.</summary>
internal static class LoaderSampler
{
    // A sampler that repeats a dataset more often is taken to be endless.
    private const int MaxRepeats = 1000;

    private const int MaxSamples = 1 << 28;

    /// <summary>Returns the sampler's indices; null if it selects the whole dataset.</summary>
    /// <inheritdoc cref="ReadOrder"/>
    public static long[]? Read(IEnumerable<long> sampler, int count)
    {
        const string remedy = "create the loader without it, and call Subset or Weighted on the dataset";
        return ReadOrder(sampler, count, rewind: static () => { }, remedy).Indices;
    }

    /// <summary>Returns the samples that a sampler selects, and how it orders them.</summary>
    /// <param name="sampler">The sampler, which is enumerated up to three times.</param>
    /// <param name="count">The dataset's number of samples.</param>
    /// <param name="rewind">Called before each enumeration, so that a sampler that uses LibTorch's generator repeats itself.</param>
    /// <param name="remedy">The advice for a sampler that is refused.</param>
    /// <exception cref="ArgumentException">The sampler is empty, or has an index outside the dataset.</exception>
    /// <exception cref="NotSupportedException">The sampler is endless, or selects other samples each time.</exception>
    public static LoaderOrder ReadOrder(IEnumerable<long> sampler, int count, Action rewind, string remedy)
    {
        if (sampler is FisherYatesShuffler shuffler)
        {
            return new(null, Shuffles: true, (int?)TorchSharpInternals.FindField(typeof(FisherYatesShuffler), "seed").GetValue(shuffler));
        }

        rewind();
        if (sampler.SequenceEqual(Enumerable.Sequence(0L, count - 1, 1))) return default;
        int limit = (int)Math.Min(MaxSamples, (long)MaxRepeats * count);
        rewind();
        long[] indices = [.. sampler.Take(limit)];
        rewind();
        long[] again = [.. sampler.Take(limit)];
        // A sampler that shuffles may give each rank another order.
        bool shuffles = !indices.SequenceEqual(again);
        if (shuffles)
        {
            Array.Sort(indices);
            Array.Sort(again);
        }

        if (indices.Length == limit || !indices.SequenceEqual(again))
        {
            throw new NotSupportedException(
                "the loader's sampler is endless or selects other samples each time, so ranks and resumed runs could not agree on them: "
                + remedy);
        }

        return indices.Length > 0 && !indices.AsSpan().ContainsAnyExceptInRange(0, count - 1L)
            ? new(indices, shuffles, null)
            : throw new ArgumentException($"the loader's sampler needs at least one index, and all from 0 to {count - 1}", nameof(sampler));
    }
}

/// <summary>The samples of a data loader's epoch.</summary>
/// <param name="Indices">The samples; null for the whole dataset.</param>
/// <param name="Shuffles">Whether each epoch has another order.</param>
/// <param name="Seed">The loader's own seed for that order; null if it has none.</param>
internal readonly record struct LoaderOrder(long[]? Indices, bool Shuffles, long? Seed);
