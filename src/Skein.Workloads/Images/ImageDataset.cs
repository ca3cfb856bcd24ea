using System.Buffers;
using Skein.Data.Images;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Images;

/// <summary>
/// Labeled images as standardized batches [n, channels, height, width]. The pixels come from memory, or are decoded for each batch.
/// Augmentation depends only on the seed, the epoch and the sample, so it is the same for any number of workers and after a resume.
/// </summary>
internal sealed class ImageDataset(
    LabeledImages images, ImagePreprocessing preprocessing, ImageAugmentation augmentation, long? epochSeed = null)
    : Dataset<(Tensor Features, Tensor Labels)>
{
    private const int SidePerShift = 12;

    public override int Count => images.Classes.Count;

    /// <summary>Turns bytes [n, height, width, channels] into the model's input, in channels-last memory format.</summary>
    public static Tensor Standardize(Tensor pixels, ImagePreprocessing preprocessing)
    {
        Tensor mean = tensor(preprocessing.Mean.Select(static value => (float)(255 * value)).ToArray(), device: pixels.device);
        Tensor scale = tensor(preprocessing.Deviation.Select(static value => (float)(1 / (255 * value))).ToArray(), device: pixels.device);
        return Pixels.ToFloat32(pixels).sub_(mean).mul_(scale).permute(0, 3, 1, 2);
    }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        ImageShape shape = preprocessing.Shape;
        using Tensor pixels = empty([samples.Length, shape.Height, shape.Width, shape.Channels], uint8);
        Span<byte> batch = pixels.bytes;
        byte[] original = ArrayPool<byte>.Shared.Rent(shape.Length);
        var labels = new long[samples.Length];
        for (int i = 0; i < samples.Length; i++)
        {
            Span<byte> image = batch.Slice(i * shape.Length, shape.Length);
            images.Read((int)samples[i], epochSeed is null ? image : original.AsSpan(0, shape.Length));
            if (epochSeed is { } seed) Augment(original, new SplitMix64(seed, samples[i]), image);
            labels[i] = images.Classes[(int)samples[i]];
        }

        ArrayPool<byte>.Shared.Return(original);
        return (Standardize(pixels.to(device), preprocessing), tensor(labels, device: device));
    }

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
        augmentation == ImageAugmentation.None
        ? this
        : new ImageDataset(images, preprocessing, augmentation, new SplitMix64(seed, ~epoch).Next(int.MaxValue));

    // Shifts by up to a twelfth of each side, repeating the border.
    private void Augment(ReadOnlySpan<byte> source, SplitMix64 random, Span<byte> target)
    {
        (int height, int width, int channels) = preprocessing.Shape;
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
