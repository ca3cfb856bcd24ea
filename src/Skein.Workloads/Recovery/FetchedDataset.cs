using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Shows divided data as a whole, by fetching each batch's samples from their owners. Asynchronous workers can then take any chunk, and
/// train the batches of undivided data, even if the files are sorted. Images travel as pixels, before any augmentation.
/// </summary>
internal sealed class FetchedDataset : Dataset<(Tensor Features, Tensor Labels)>
{
    private readonly Dataset<(Tensor Features, Tensor Labels)> source;
    private readonly SampleLinks links;

    /// <param name="source">A divided table, corpus or image set.</param>
    /// <param name="links">The result of <see cref="Serve"/>.</param>
    public FetchedDataset(Dataset<(Tensor Features, Tensor Labels)> source, SampleLinks links)
    {
        this.source = source;
        this.links = links;
        Checksum = source.Checksum;
        PreprocessingDigest = source.PreprocessingDigest;
    }

    public override int Count => source.Count;

    internal override SampleWeights? Weights => source.Weights;

    internal override Exception? DeferredError => source.DeferredError;

    /// <summary>Starts to answer the other ranks' requests for this rank's share.</summary>
    public static SampleLinks Serve(
        Dataset<(Tensor Features, Tensor Labels)> source, ProcessGroup group, string name = SampleLinks.Training) =>
        source is TokenDataset tokens
            ? new(group, samples => [.. MemoryMarshal.AsBytes(TokenExchange.Pack(tokens, samples).AsSpan())], name)
            : new(group, IMovableRows.Of(source).ReadRows, name);

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        RowPartition division = source.RowPartition!;
        long[][] wanted = division.GroupByOwner(samples.ToArray());
        if (source is TokenDataset tokens)
        {
            int[][] packed = Array.ConvertAll(links.Fetch(wanted), static reply => MemoryMarshal.Cast<byte, int>(reply).ToArray());
            return TokenExchange.Unpack(tokens, wanted, packed).Gather(samples, device);
        }

        wanted[division.Rank] = [];
        byte[][] replies = links.Fetch(wanted);
        return IMovableRows.Of(source).Gather(samples, new FetchedRows(division, wanted, replies), device);
    }

    internal override EpochOrder? Shuffle(long seed, int epoch) => source.Shuffle(seed, epoch);

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
        new FetchedDataset(source.ForEpoch(seed, epoch), links);

    private sealed class FetchedRows(RowPartition division, long[][] wanted, byte[][] replies) : IBorrowedRows
    {
        public bool IsEmpty => wanted.All(static ofRank => ofRank.Length == 0);

        public bool Contains(long row) => division.FindOwner(row) != division.Rank;

        public void Read(long first, Span<byte> rows)
        {
            int owner = division.FindOwner(first);
            int place = Array.BinarySearch(wanted[owner], first);
            replies[owner].AsSpan(place * rows.Length, rows.Length).CopyTo(rows);
        }
    }
}
