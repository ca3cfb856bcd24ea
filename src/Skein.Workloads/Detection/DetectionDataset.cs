using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.Images;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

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
    // The largest changes: a shift as a share of the side, logarithms of factors, and an offset in standard deviations.
    private const float MostShift = 0.125f, MostZoom = 0.2f, MostStretch = 0.05f, MostContrast = 0.15f, MostBrightness = 0.15f;

    // An object of which less remains in view is not learned.
    private const float LeastVisible = 0.3f;

    private readonly ImagePreprocessing input = all.Input;

    public AnnotatedImage[] Images => images;

    public override int Count => images.Length;

    internal override Division? Division { get; } =
        all.Owners is { } ranks ? Division.OfOwners(images.Select(static image => image.Entry.Owner), ranks.Rank, ranks.Size) : null;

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
        var changes = new Change[count];
        for (int i = 0, length = rows * columns * DetectionLoss.Targets; i < count; i++)
        {
            AnnotatedImage image = images[samples[i]];
            Box[] boxes = epochSeed is { } seed ? (changes[i] = Draw(new(seed, samples[i]))).Apply(image.Boxes) : image.Boxes;
            loss.Assign(boxes, rows, columns, MemoryMarshal.Cast<byte, float>(targets.bytes).Slice(i * length, length));
        }

        Tensor features = ImageDataset.Standardize(PinnedMemory.Upload(pixels, device), input);
        return scope.MoveToOuter(epochSeed is null ? features : Apply(changes, features), targets);
    }

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
        augmentation == ImageAugmentation.None
        ? this
        : new DetectionDataset(all, images, loss, augmentation, new SplitMix64(seed, ~epoch).Next(int.MaxValue));

    // Every rank's range then has its share of each batch.
    protected internal override EpochOrder? Shuffle(long seed, int epoch) =>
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

    private static Tensor Apply(Change[] changes, Tensor features)
    {
        // The grid maps each output position, from -1 to 1, back to the original.
        Tensor inverse = PerImage(static c => [1 / c.ScaleX, 0, -2 * c.ShiftX / c.ScaleX, 0, 1 / c.ScaleY, -2 * c.ShiftY / c.ScaleY]);
        Tensor grid = nn.functional.affine_grid(inverse.reshape(-1, 2, 3), features.shape, align_corners: false);
        Tensor moved = nn.functional.grid_sample(features, grid, align_corners: false);
        moved.mul_(PerImage(static c => [c.Contrast]).reshape(-1, 1, 1, 1)).add_(PerImage(static c => [c.Brightness]).reshape(-1, 1, 1, 1));
        // Convolutions on a CPU are faster with the channels last.
        return moved.permute(0, 2, 3, 1).contiguous().permute(0, 3, 1, 2);

        Tensor PerImage(Func<Change, float[]> valuesOf) =>
            PinnedMemory.Upload(tensor(changes.SelectMany(valuesOf).ToArray()), features.device);
    }

    private Change Draw(SplitMix64 random)
    {
        float zoom = Within(MostZoom), stretch = Within(MostStretch);
        int mirror = augmentation == ImageAugmentation.Flip && random.Next(2) == 1 ? -1 : 1;
        return new(
            mirror * MathF.Exp(zoom + stretch), MathF.Exp(zoom - stretch), Within(MostShift), Within(MostShift),
            MathF.Exp(Within(MostContrast)), Within(MostBrightness));

        float Within(float limit) => limit * (float)((2 * random.NextDouble()) - 1);
    }

    /// <summary>What all splits of a set have in common; <see cref="PreparedDetection"/> describes the members.</summary>
    internal sealed record Layout(ImagePreprocessing Input, bool IsLarge = false, ReadingGroup? Owners = null);

    /// <summary>Scales an image about its center, where a negative scale mirrors it; shifts it; and changes its light.</summary>
    private readonly record struct Change(float ScaleX, float ScaleY, float ShiftX, float ShiftY, float Contrast, float Brightness)
    {
        public Box[] Apply(Box[] boxes) =>
            [.. from box in boxes.Select(Move) where box.Clip().Area >= LeastVisible * box.Area select box.Clip()];

        private Box Move(Box box) => box.Between(X(box.Left), Y(box.Top), X(box.Right), Y(box.Bottom));

        private float X(float x) => ((x - 0.5f) * ScaleX) + 0.5f + ShiftX;

        private float Y(float y) => ((y - 0.5f) * ScaleY) + 0.5f + ShiftY;
    }
}
