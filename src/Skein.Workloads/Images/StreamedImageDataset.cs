using Skein.Data.Images;
using Skein.Data.Images.Streamed;

namespace Skein.Workloads.Images;

/// <summary>
/// A split of a streamed set. Its images are numbered along the shards, and an epoch reads up to 512 ranges of them side by side, whatever
/// the number of ranks. Every batch thus draws evenly from all shards, and each rank computes the images of its own.
/// </summary>
internal sealed class StreamedImageDataset(StreamedImages all, StreamedSplit split) : ImageDataset(all.Preprocessing)
{
    public override int Count { get; } = checked((int)split.Images.Count);

    internal override RowPartition? RowPartition { get; } =
        split.Images is { Owners.Size: > 1 } share ? new(share.Starts, share.Owners.Rank) : null;

    internal override Exception? DeferredError => split.Damaged?.Error;

    public override ImageEntry FindEntry(long sample) => split.Images.Local[sample - split.Images.First].ToEntry();

    internal override EpochOrder Shuffle(long seed, int epoch) =>
        BlockShuffle.OfStreams(Count, all.Layout.BlockImages, all.Layout.IsSequential, seed, epoch, split.Expect);

    protected override void Read(long[] samples, Span<byte> pixels, long[] labels) => split.Read(samples, pixels, labels);
}
