using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>Assigns a dataset's samples to the ranks, in consecutive ranges.</summary>
/// <param name="Starts">The index of each rank's first sample, followed by the number of all.</param>
/// <param name="Rank">This rank.</param>
internal sealed record RowPartition(long[] Starts, int Rank)
{
    public int Ranks => Starts.Length - 1;

    public static RowPartition Even(int count, int rank, int ranks) =>
        new([.. Enumerable.Range(0, ranks + 1).Select(one => (long)count * one / ranks)], rank);

    /// <summary>Returns the division of samples that are in the order of their owners, given each one's owner.</summary>
    public static RowPartition OfOwners(IEnumerable<int> owners, int rank, int ranks)
    {
        var starts = new long[ranks + 1];
        foreach (int owner in owners) starts[owner + 1]++;
        for (int before = 0; before < ranks; before++) starts[before + 1] += starts[before];
        return new(starts, rank);
    }

    public (int First, int Count) RangeOf(int rank) => ((int)Starts[rank], (int)(Starts[rank + 1] - Starts[rank]));

    /// <summary>Returns the rank whose range has a sample.</summary>
    public int FindOwner(long sample)
    {
        int found = Array.BinarySearch(Starts, sample);
        int rank = found >= 0 ? found : ~found - 1;
        // An empty range starts where the next one does.
        while (Starts[rank + 1] == sample) rank++;
        return rank;
    }

    /// <summary>Returns, for each rank, those of some samples that it owns, in ascending order.</summary>
    public long[][] GroupByOwner(long[] samples)
    {
        ILookup<int, long> byOwner = samples.ToLookup(FindOwner);
        return [.. Enumerable.Range(0, Ranks).Select(rank => byOwner[rank].Order().ToArray())];
    }

    /// <summary>Returns the division of a subset, whose indices ascend.</summary>
    public RowPartition Among(long[] indices) =>
        new(Array.ConvertAll(Starts, start => Array.BinarySearch(indices, start) is var at && at < 0 ? ~(long)at : at), Rank);
}

/// <summary>
/// A dataset of which each rank holds one range. Its count and indices are global, so global batch t holds the same samples on any number
/// of ranks, and each rank computes those that it owns. Lossy strategies also need <see cref="SampleMixing{TBatch}"/>.
/// </summary>
/// <param name="own">
/// This rank's samples, which this object owns. If the range is empty: null, or any one sample for the dummy passes of a sharded model.
/// </param>
/// <param name="partition">The ranges.</param>
internal sealed class PartitionedDataset<TBatch>(Dataset<TBatch>? own, RowPartition partition) : Dataset<TBatch>, IDisposable
{
    public override int Count { get; } = checked((int)partition.Starts[^1]);

    /// <inheritdoc cref="InMemoryDataset.Order"/>
    public Func<long, int, EpochOrder?>? Order { get; init; }

    internal override RowPartition RowPartition => partition;

    internal override bool IsInMemory => own?.IsInMemory != false;

    internal override bool MayBeRandom => own?.MayBeRandom == true;

    public override TBatch Gather(ReadOnlySpan<long> samples, Device device)
    {
        (int first, int count) = Owned;
        if (own is null || samples.ContainsAnyExceptInRange(first, first + own.Count - 1L))
        {
            throw new InvalidOperationException(
                $"rank {partition.Rank} was asked for a sample of another rank; it holds {count} of {Count} samples, from index {first}");
        }

        var local = new long[samples.Length];
        for (int i = 0; i < local.Length; i++) local[i] = samples[i] - first;
        return own.Gather(local, device);
    }

    public void Dispose() => (own as IDisposable)?.Dispose();

    internal override EpochOrder? Shuffle(long seed, int epoch) => Order?.Invoke(seed, epoch);

    protected internal override Dataset<TBatch> ForEpoch(long seed, int epoch) =>
        new PartitionedDataset<TBatch>(own?.ForEpoch(seed, epoch), partition);
}
