using System.Buffers;
using Skein.Data.Images;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Workloads.Images;

/// <summary>
/// Labeled images as standardized batches [n, channels, height, width]. The pixels come from memory, or are decoded for each batch.
/// Augmentation depends only on the seed, the epoch and the sample, so it is the same for any number of workers and after a resume.
/// </summary>
internal sealed class ImageDataset(PreparedImages all, LabeledImages images, ImageAugmentation augmentation, long? epochSeed = null)
    : Dataset<(Tensor Features, Tensor Labels)>, IMovableRows
{
    private const int SidePerShift = 12;

    private readonly ImageShape shape = all.Preprocessing.Shape;

    public override int Count => images.Classes.Count;

    internal override Division? Division { get; } = all.Owners is { } ranks ? new(StartsOf(images, ranks.Size), ranks.Rank) : null;

    /// <summary>Turns bytes [n, height, width, channels] into the model's input, in channels-last memory format.</summary>
    public static Tensor Standardize(Tensor pixels, ImagePreprocessing preprocessing)
    {
        Tensor mean = tensor(preprocessing.Mean.Select(static value => (float)(255 * value)).ToArray());
        Tensor scale = tensor(preprocessing.Deviation.Select(static value => (float)(1 / (255 * value))).ToArray());
        (mean, scale) = (PinnedMemory.Upload(mean, pixels.device), PinnedMemory.Upload(scale, pixels.device));
        return Pixels.ToFloat32(pixels).sub_(mean).mul_(scale).permute(0, 3, 1, 2);
    }

    public int MeasureRow() => shape.Length;

    // Every rank knows every image's class, so only the pixels travel.
    public byte[] ReadRows(RowSpan rows)
    {
        var pixels = new byte[rows.Count * shape.Length];
        ScannedImage.Read([.. Enumerable.Range(rows.First, rows.Count).Select(row => images.Scanned[row])], shape, pixels);
        return pixels;
    }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device) => Gather(samples, null, device);

    public (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, BorrowedRows? borrowed, Device device)
    {
        using Tensor pixels = empty([samples.Length, shape.Height, shape.Width, shape.Channels], uint8);
        Span<byte> batch = pixels.bytes;
        // A rank without images still takes part in the passes of a sharded model, whose results it discards.
        long[] owned = Owned.Count == 0 ? [] : samples.ToArray();
        if (owned.Length == 0) batch.Clear();
        ScannedImage.Read(Array.ConvertAll(owned, sample => FindImage(sample, borrowed)), shape, batch);
        byte[] original = ArrayPool<byte>.Shared.Rent(shape.Length);
        var labels = new long[samples.Length];
        for (int i = 0; i < owned.Length; i++)
        {
            labels[i] = images.Classes[(int)owned[i]];
            if (epochSeed is not { } seed) continue;
            Span<byte> image = batch.Slice(i * shape.Length, shape.Length);
            image.CopyTo(original);
            Augment(original, new SplitMix64(seed, owned[i]), image);
        }

        ArrayPool<byte>.Shared.Return(original);
        return (Standardize(PinnedMemory.Upload(pixels, device), all.Preprocessing), PinnedMemory.Upload(tensor(labels), device));
    }

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
        augmentation == ImageAugmentation.None
        ? this
        : new ImageDataset(all, images, augmentation, new SplitMix64(seed, ~epoch).Next(int.MaxValue));

    // Blocks of one image, since images are read at random anyway.
    protected internal override EpochOrder? Shuffle(long seed, int epoch) =>
        all.IsLarge ? BlockShuffle.Even(Count, rowBytes: int.MaxValue, seed, epoch) : null;

    private static long[] StartsOf(LabeledImages images, int ranks)
    {
        var starts = new long[ranks + 1];
        foreach (ScannedImage image in images.Scanned) starts[image.Entry.Owner + 1]++;
        for (int rank = 0; rank < ranks; rank++) starts[rank + 1] += starts[rank];
        return starts;
    }

    private ScannedImage FindImage(long sample, BorrowedRows? borrowed)
    {
        ScannedImage image = images.Scanned[(int)sample];
        if (borrowed?.Contains(sample) != true) return image;
        var pixels = new byte[shape.Length];
        borrowed.Read(sample, pixels);
        return image with { Pixels = pixels };
    }

    // Shifts by up to a twelfth of each side, repeating the border.
    private void Augment(ReadOnlySpan<byte> source, SplitMix64 random, Span<byte> target)
    {
        (int height, int width, int channels) = shape;
        int down = Shift(ref random, height), right = Shift(ref random, width);
        bool flips = augmentation == ImageAugmentation.Flip && random.Next(2) == 1;
        for (int y = 0, written = 0; y < height; y++)
        {
            ReadOnlySpan<byte> row = source.Slice(Math.Clamp(y - down, 0, height - 1) * width * channels, width * channels);
            for (int x = 0; x < width; x++)
            {
                int from = Math.Clamp((flips ? width - 1 - x : x) - right, 0, width - 1) * channels;
                for (int channel = 0; channel < channels; channel++) target[written++] = row[from + channel];
            }
        }
    }

    private static int Shift(ref SplitMix64 random, int side) => random.Next((2 * (side / SidePerShift)) + 1) - (side / SidePerShift);
}
