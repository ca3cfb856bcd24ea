using Skein.Data.Images;

namespace Skein.Workloads.Images;

/// <summary>A split of a set that every rank has listed whole.</summary>
internal sealed class PreparedImageDataset(PreparedImages all, LabeledImages images) : ImageDataset(all.Preprocessing)
{
    public override int Count => images.Classes.Count;

    internal override RowPartition? RowPartition { get; } = all.Owners is { } ranks
        ? RowPartition.OfOwners(images.Scanned.Select(static image => image.Entry.Owner), ranks.Rank, ranks.Size)
        : null;

    public override bool HasCases => images.Scanned is [{ Entry.Case: not null }, ..];

    public override ImageEntry FindEntry(long sample) => images.Scanned[(int)sample].Entry;

    // Blocks of one image, since images are read at random anyway.
    internal override EpochOrder? Shuffle(long seed, int epoch) =>
        all.IsLarge ? BlockShuffle.Even(Count, rowBytes: int.MaxValue, seed, epoch) : null;

    protected override void Read(long[] samples, Span<byte> pixels, long[] labels)
    {
        ScannedImage.Read(Array.ConvertAll(samples, sample => images.Scanned[(int)sample]), all.Preprocessing.Shape, pixels);
        for (int i = 0; i < samples.Length; i++) labels[i] = images.Classes[(int)samples[i]];
    }
}
