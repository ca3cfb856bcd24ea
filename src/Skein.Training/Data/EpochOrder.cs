namespace Skein.Training.Data;

/// <summary>The order of an epoch's samples: a permutation of the dataset's indices, read a range at a time by one thread.</summary>
/// <param name="start">The range's first position in the epoch, from 0.</param>
/// <param name="samples">Receives the sample indices at that position and the following ones.</param>
internal delegate void EpochOrder(long start, Span<long> samples);

/// <summary>The built-in orders.</summary>
internal static class EpochOrders
{
    /// <summary>The dataset's own order.</summary>
    public static EpochOrder Sequential { get; } = static (start, samples) =>
    {
        for (int i = 0; i < samples.Length; i++) samples[i] = start + i;
    };

    /// <summary>Returns the order of an index array.</summary>
    public static EpochOrder Of(ReadOnlyMemory<long> indices) =>
        (start, samples) => indices.Span.Slice((int)start, samples.Length).CopyTo(samples);
}
