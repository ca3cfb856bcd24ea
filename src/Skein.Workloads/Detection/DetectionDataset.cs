using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Training.LibTorch;
using Skein.Workloads.Images;
using Skein.Workloads.Recovery;

namespace Skein.Workloads.Detection;

/// <summary>
/// Annotated images as standardized batches [n, 3, height, width], with the targets of <see cref="DetectionLoss"/>. Augmentation depends
/// only on the seed, the epoch and the sample, so it is the same for any number of workers and after a resume.
/// </summary>
internal sealed class DetectionDataset(
    DetectionDataset.Layout all, AnnotatedImage[] images, DetectionLoss loss, ImageAugmentation augmentation = ImageAugmentation.None,
    long? epochSeed = null)
    : Dataset<(Tensor Features, Tensor Labels)>, IMovableRows
{
    private readonly ImagePreprocessing input = all.Input;

    public AnnotatedImage[] Images => images;

    public override int Count => images.Length;

    internal override RowPartition? RowPartition { get; } =
        all.Owners is { } ranks ? RowPartition.OfOwners(images.Select(static image => image.Entry.Owner), ranks.Rank, ranks.Size) : null;

    // A row is an image's pixels, because every rank has all boxes.
    public int MeasureRow() => input.Shape.Length;

    public byte[] ReadRows(long[] rows)
    {
        var pixels = new byte[rows.Length * MeasureRow()];
        ReadPixels(rows, null, pixels);
        return pixels;
    }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device) =>
        // A rank without images still takes part in the passes of a sharded model, whose results it discards.
        Gather(Owned.Count == 0 ? new long[samples.Length] : samples, null, device);

    public (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, IBorrowedRows? borrowed, Device device)
    {
        (Tensor features, Tensor targets) = Read(samples, borrowed, device);
        // In the caller's dispose scope, so that the loss still finds the pinned copy.
        return (features, PinnedMemory.Upload(targets, device));
    }

    private (Tensor Features, Tensor HostTargets) Read(ReadOnlySpan<long> samples, IBorrowedRows? borrowed, Device device)
    {
        ImageShape shape = input.Shape;
        (int count, int rows, int columns) = (samples.Length, shape.Height / Detector.Stride, shape.Width / Detector.Stride);
        using var scope = NewDisposeScope();
        Tensor pixels = empty([count, shape.Height, shape.Width, shape.Channels], uint8);
        Tensor targets = empty([count, rows * columns, DetectionLoss.Targets], float32);
        ReadPixels(samples.ToArray(), borrowed, pixels.bytes);
        bool mayMirror = augmentation == ImageAugmentation.Flip;
        var changes = new DetectionAugmentation.Change[count];
        for (int i = 0, length = rows * columns * DetectionLoss.Targets; i < count; i++)
        {
            Box[] placed = images[samples[i]].PlaceBoxes(shape);
            if (epochSeed is { } seed) changes[i] = DetectionAugmentation.Draw(new(seed, samples[i]), mayMirror, shape.Canvas);
            IReadOnlyList<Box> boxes = epochSeed is null ? placed : DetectionAugmentation.Apply(changes[i], placed);
            loss.Assign(boxes, rows, columns, MemoryMarshal.Cast<byte, float>(targets.bytes).Slice(i * length, length));
        }

        Tensor features = ImageDataset.Standardize(PinnedMemory.Upload(pixels, device), input);
        return scope.MoveToOuter(epochSeed is null ? features : DetectionAugmentation.Apply(changes, features), targets);
    }

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
        augmentation == ImageAugmentation.None
        ? this
        : new DetectionDataset(all, images, loss, augmentation, new SplitMix64(seed, ~epoch).Next(int.MaxValue));

    // Every rank's range then has its share of each batch.
    internal override EpochOrder? Shuffle(long seed, int epoch) =>
        all.IsLarge ? BlockShuffle.Even(Count, rowBytes: int.MaxValue, seed, epoch) : null;

    private void ReadPixels(long[] samples, IBorrowedRows? borrowed, Span<byte> batch)
    {
        int length = MeasureRow();
        ScannedImage[] owned = [.. samples.Where(sample => borrowed?.Contains(sample) != true).Select(sample => images[sample].Scanned!)];
        ScannedImage.Read(owned, input.Shape, batch[..(owned.Length * length)]);
        if (borrowed is null) return;
        // From the end, so that each owned image moves to its place before another overwrites it.
        for (int i = samples.Length - 1, unmoved = owned.Length; i >= 0; i--)
        {
            Span<byte> image = batch.Slice(i * length, length);
            if (borrowed.Contains(samples[i])) borrowed.Read(samples[i], image);
            else batch.Slice(--unmoved * length, length).CopyTo(image);
        }
    }

    /// <summary>What all splits of a set have in common; <see cref="PreparedDetection"/> describes the members.</summary>
    internal sealed record Layout(ImagePreprocessing Input, bool IsLarge = false, ReadingGroup? Owners = null)
    {
    }
}
