using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Trees;

/// <summary>Encoded rows that trees are fitted to or stopped by. It owns nothing.</summary>
/// <param name="Data">The rows, in memory or streamed, and perhaps divided among the ranks.</param>
/// <param name="Indices">The rows to use of undivided data; null for all.</param>
internal sealed record TreeRows(Dataset<(Tensor Features, Tensor Labels)> Data, long[]? Indices = null)
{
    private const int BatchValues = 1 << 18;
    private const double LargestShare = 1.1;

    /// <summary>False for the stopping rows of a run under earlier rules, whose loss ignores class weights.</summary>
    public bool TakesClassWeights { get; init; } = true;

    public int Count => Indices?.Length ?? Data.Count;

    /// <summary>In a federation, the number of such rows at all sites; otherwise <see cref="Count"/>.</summary>
    public int PooledCount { get => field > 0 ? field : Count; init; }

    /// <summary>At a federation's site, the group of each row of <see cref="Data"/>; null if no site has groups.</summary>
    public int[]? Groups { get; init; }

    /// <inheritdoc cref="LearnerSite.MinimumGroups"/>
    public int? MinimumGroups { get; init; }

    /// <summary>The positions that this rank can read.</summary>
    public (int First, int Count) Owned => Data.RowPartition is null ? (0, Count) : Data.Owned;

    /// <summary>Whether every rank owns rows, and none far more than its share.</summary>
    public bool IsBalanced => Data.RowPartition is { } division && Enumerable.Range(0, division.Ranks)
        .All(rank => division.RangeOf(rank).Count is > 0 and var own && own <= LargestShare * Count / division.Ranks);

    /// <summary>Limits a regression's labels to its target's range, so that a few extreme ones do not decide a model.</summary>
    public static Tensor Clamp(Tensor labels, Target target) => target is { Low: { } low, High: { } high }
        ? RowLabels.Map(labels, target, plain => plain.clamp(target.Standardize(low), target.Standardize(high)))
        : labels;

    /// <summary>Returns the positions of one row from each of <paramref name="count"/> equal stretches of the rows.</summary>
    public IEnumerable<long> Spread(int count) => Enumerable.Range(0, count).Select(index =>
    {
        long start = (long)index * Count / count, end = (index + 1L) * Count / count;
        return start + (long)(ValidationSplit.Mix((ulong)index) % (ulong)(end - start));
    });

    public int GroupOf(long position) => Groups![Indices?[position] ?? position];

    public bool Owns(long position) => Owned is var (first, count) && position >= first && position < first + count;

    /// <summary>
    /// Returns the positions of a rank's rows: those that it owns, or else stretches from all over the table, so that a sorted one is
    /// shared fairly.
    /// </summary>
    public IEnumerable<long> ShareOf(int rank, int ranks) => Data.RowPartition is null
        ? StretchesOf(rank, ranks)
        : Enumerable.InfiniteSequence<long>(Owned.First, 1).Take(Owned.Count);

    /// <summary>Returns the positions that <see cref="Deal"/> gives a rank.</summary>
    public IEnumerable<long> StretchesOf(int rank, int ranks)
    {
        (long stretch, int count) = (Stretch(ranks), Count);
        for (long start = rank * stretch; start < count; start += ranks * stretch)
        {
            for (long row = start; row < Math.Min(start + stretch, count); row++) yield return row;
        }
    }

    /// <summary>Returns the subset for which each rank names some of the positions that it owns. Collective.</summary>
    public TreeRows Keep(long[] own, ReadingGroup peers) =>
        Data.RowPartition is null ? this with { Indices = InData(own) } : new(Data.Keep(own, peers));

    /// <summary>Returns the subset that a condition on the index among the owned rows selects. Collective.</summary>
    public TreeRows Where(Func<int, bool> keeps, ReadingGroup peers)
    {
        (long first, int count) = Owned;
        return Keep([.. Enumerable.Range(0, count).Where(keeps).Select(row => first + row)], peers);
    }

    /// <summary>Returns a copy of a <see cref="Spread"/> of at most so many rows on every rank. Collective.</summary>
    public InMemoryDataset Collect(ReadingGroup peers, int max = int.MaxValue)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = Data.Collect(InData([.. Spread(Math.Min(Count, max))]), peers);
        return new(features, labels);
    }

    /// <summary>Returns the rows as the first teams hold them. Any copy is added to a list. Collective.</summary>
    /// <returns>Null on a rank outside those teams, unless every rank has all rows.</returns>
    public TreeRows? CopyTo(FitTeams teams, int teamCount, List<IDisposable> copies)
    {
        if (Data.RowPartition is null) return this;
        if (Data.CopyTo(teams, teamCount) is not { } copy) return null;
        copies.Add((IDisposable)copy);
        return this with { Data = copy };
    }

    /// <summary>Returns the encoded rows and the labels at some positions.</summary>
    public (Tensor Features, Tensor Labels) Gather(long[] positions) => Data.Gather(InData(positions), CPU);

    /// <summary>Reads rows in batches. The memory of a batch is reused for the next.</summary>
    /// <returns>The trees' features [n, count], and the labels as <see cref="TreeLoss"/> takes them, each before any weight.</returns>
    public IEnumerable<(ReadOnlyMemory<float> Features, float[] Labels)> Read(IEnumerable<long> positions, TreeModel model)
    {
        TreeFeatures features = model.Features;
        int batch = BatchRows(features);
        var values = new float[batch * features.Count];
        foreach (long[] rows in positions.Chunk(batch))
        {
            yield return (values.AsMemory(0, rows.Length * features.Count), Extract(rows));
        }

        float[] Extract(long[] rows)
        {
            using var scope = NewDisposeScope();
            (Tensor encoded, Tensor labels) = Gather(rows);
            features.Extract(TreeModel.ValuesOf(encoded.contiguous()), values);
            Target target = model.Target;
            if (target.Labels.Count == 2) labels = RowLabels.Map(labels, target, plain => plain.eq(target.PositiveClass).to(float32));
            return TreeModel.ValuesOf(Clamp(labels, target).to(float32).contiguous()).ToArray();
        }
    }

    /// <summary>Like <see cref="Read"/> of this rank's stretches, for divided rows: their owners send them. Collective.</summary>
    public IEnumerable<(ReadOnlyMemory<float> Features, float[] Labels)> Deal(ReadingGroup peers, TreeModel model)
    {
        (int width, int stretch, int position) = (model.Features.Count, Stretch(peers.Size), Owned.First);
        using IEnumerator<(ReadOnlyMemory<float>, float[])> batches = Read(ShareOf(peers.Rank, peers.Size), model).GetEnumerator();
        for (int left = peers.Concat(Owned.Count).Max(); left > 0; left -= BatchRows(model.Features))
        {
            (ReadOnlyMemory<float> features, float[] labels) = batches.MoveNext() ? batches.Current : (default, []);
            foreach ((float[] values, float[] own) in Send(features.Span, width).Zip(Send(labels, model.Target.IsWeighted ? 2 : 1)))
            {
                if (own.Length > 0) yield return (values, own);
            }

            position += features.Length / width;
        }

        float[][] Send(ReadOnlySpan<float> values, int each)
        {
            List<float>[] parts = [.. Enumerable.Range(0, peers.Size).Select(static _ => new List<float>())];
            for (int row = position, length; !values.IsEmpty; row += length / each, values = values[length..])
            {
                length = Math.Min(values.Length / each, stretch - (row % stretch)) * each;
                parts[row / stretch % peers.Size].AddRange(values[..length]);
            }

            return peers.Exchange(Array.ConvertAll(parts, static part => part.ToArray()));
        }
    }

    private int Stretch(int ranks) => Math.Clamp(Count / (8 * ranks), 1, 4096);

    private int BatchRows(TreeFeatures features) =>
        Math.Clamp(BatchValues / Math.Max(features.Count, features.Width), 1, Math.Max(1, Count));

    private long[] InData(long[] positions) => Indices is null ? positions : Array.ConvertAll(positions, position => Indices[position]);
}
