namespace Skein.Workloads.Tasks;

/// <summary>Reads a dataset in the same way whether the ranks have divided it or each has all of it.</summary>
internal static class DividedRows
{
    /// <summary>Returns the rows that this rank works on: its own, or else an even share.</summary>
    public static (int First, int Count) ShareOf<T>(this Dataset<T> rows, ReadingGroup peers) =>
        rows.RowPartition is null ? RowPartition.Even(rows.Count, peers.Rank, peers.Size).RangeOf(peers.Rank) : rows.Owned;

    /// <summary>Returns the ranks whose owned rows add up to the dataset.</summary>
    public static ReadingGroup OwnersAmong<T>(this Dataset<T> rows, ReadingGroup peers) =>
        rows.RowPartition is null ? ReadingGroup.Alone : peers;

    /// <summary>Returns the subset for which each rank names some of the rows that it owns. Collective.</summary>
    public static Dataset<T> Keep<T>(this Dataset<T> rows, long[] own, ReadingGroup peers) => rows.RowPartition is null
        ? rows.Subset(own)
        : new PartitionedDataset<T>(own.Length == 0 ? null : rows.Subset(own), new(peers.Starts(own.Length), peers.Rank));

    /// <summary>Returns the same rows, one or more, on the CPU of every rank. Collective.</summary>
    public static (Tensor Features, Tensor Labels) Collect(
        this Dataset<(Tensor Features, Tensor Labels)> rows, long[] indices, ReadingGroup peers)
    {
        if (rows.RowPartition is null) return rows.Gather(indices, CPU);
        using var scope = NewDisposeScope();
        (int first, int count) = rows.Owned;
        long[] places = [.. Enumerable.Range(0, indices.Length).Where(at => indices[at] >= first && indices[at] < first + count)];
        (Tensor? features, Tensor? labels) = places.Length == 0 ? default : rows.Gather(Array.ConvertAll(places, at => indices[at]), CPU);
        Tensor order = tensor(peers.Concat(places)).argsort();
        return scope.MoveToOuter(Join(features), Join(labels));

        Tensor Join(Tensor? own)
        {
            long[] form = peers.Gather<long>(own is null ? [] : [(long)own.dtype, .. own.shape[1..]]).First(static one => one.Length > 0);
            Tensor all = empty([indices.Length, .. form[1..]], (ScalarType)form[0]);
            peers.ConcatBytes(own is null ? [] : own.contiguous().bytes).CopyTo(all.bytes);
            return all.index_select(0, order);
        }
    }
}
