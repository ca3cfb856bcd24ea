using System.Buffers;
using System.Buffers.Binary;
using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Training.LibTorch;
using Skein.Workloads.Models;
using Skein.Workloads.Recovery;

namespace Skein.Workloads.Images;

/// <summary>
/// Labeled images as standardized batches [n, channels, height, width]. The pixels come from memory, or are decoded for each batch.
/// Augmentation depends only on the seed, the epoch and the sample, so it is the same for any number of workers and after a resume.
/// </summary>
internal abstract class ImageDataset(ImagePreprocessing preprocessing) : Dataset<(Tensor Features, Tensor Labels)>, IMovableRows
{
    private readonly ImageShape shape = preprocessing.Shape;
    private long? epochSeed;

    /// <summary>The random changes to the images of a training epoch.</summary>
    public ImageAugmentation Augmentation { get; init; } = ImageAugmentation.None;

    /// <summary>The model's input.</summary>
    public ImageShape Shape => shape;

    /// <summary>Whether each image has an <see cref="ImageEntry.Case"/>.</summary>
    public virtual bool HasCases => false;

    /// <summary>Turns bytes [n, height, width, channels] into the model's input, in channels-last memory format.</summary>
    public static Tensor Standardize(Tensor pixels, ImagePreprocessing preprocessing)
    {
        Tensor mean = tensor(preprocessing.Mean.Select(static value => (float)(255 * value)).ToArray());
        Tensor scale = tensor(preprocessing.Deviation.Select(static value => (float)(1 / (255 * value))).ToArray());
        (mean, scale) = (PinnedMemory.Upload(mean, pixels.device), PinnedMemory.Upload(scale, pixels.device));
        return Pixels.ToFloat32(pixels).sub_(mean).mul_(scale).permute(0, 3, 1, 2);
    }

    /// <summary>Runs a network on pixels [n, height, width, channels], and returns its output. Thread-safe.</summary>
    public static float[] Run(nn.Module<Tensor, Tensor> module, ImagePreprocessing input, byte[] pixels, int? microBatch)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        ImageShape shape = input.Shape;
        Tensor images = tensor(pixels, [pixels.Length / shape.Length, shape.Height, shape.Width, shape.Channels]);
        Tensor features = Standardize(images.to(ModelScoring.DeviceOf(module)), input);
        return ModelScoring.Run(module, features, microBatch).ToArray<float>();
    }

    /// <summary>Returns the file of an image that this rank owns.</summary>
    public abstract ImageEntry FindEntry(long sample);

    /// <summary>Returns its pixels, without augmentation.</summary>
    public byte[] ReadPixels(long sample)
    {
        var pixels = new byte[shape.Length];
        Read([sample], pixels, new long[1]);
        return pixels;
    }

    // A row is an image's pixels, and then its class.
    public int MeasureRow() => shape.Length + sizeof(long);

    public byte[] ReadRows(long[] rows)
    {
        var pixels = new byte[rows.Length * shape.Length];
        var labels = new long[rows.Length];
        Read(rows, pixels, labels);
        var bytes = new byte[rows.Length * MeasureRow()];
        for (int i = 0; i < rows.Length; i++)
        {
            Span<byte> row = bytes.AsSpan(i * MeasureRow(), MeasureRow());
            Slice(pixels, i).CopyTo(row);
            BinaryPrimitives.WriteInt64LittleEndian(row[shape.Length..], labels[i]);
        }

        return bytes;
    }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device) => Gather(samples, null, device);

    public (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, IBorrowedRows? borrowed, Device device)
    {
        using Tensor pixels = empty([samples.Length, shape.Height, shape.Width, shape.Channels], uint8);
        Span<byte> batch = pixels.bytes;
        var labels = new long[samples.Length];
        // A rank without images still takes part in the passes of a sharded model, whose results it discards.
        if (Owned.Count == 0 && borrowed is null) batch.Clear();
        else if (borrowed is null) Read(samples.ToArray(), batch, labels);
        else ReadWithBorrowed(samples.ToArray(), borrowed, batch, labels);

        ImageMove[] moves = DrawMoves(samples);
        bool movesOnHost = device.type == TorchSharp.DeviceType.CPU;
        if (movesOnHost) MoveInPlace(moves, batch);
        Tensor uploaded = PinnedMemory.Upload(pixels, device);
        using Tensor? moved = movesOnHost || moves is [] ? null : ImageMove.Apply(moves, uploaded);
        return (Standardize(moved ?? uploaded, preprocessing), PinnedMemory.Upload(tensor(labels), device));
    }

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch)
    {
        if (Augmentation == ImageAugmentation.None) return this;
        var augmented = (ImageDataset)MemberwiseClone();
        augmented.epochSeed = new SplitMix64(seed, ~epoch).Next(int.MaxValue);
        return augmented;
    }

    /// <summary>Writes the pixels of images that this rank owns, one after another, and their classes to the start of an array.</summary>
    protected abstract void Read(long[] samples, Span<byte> pixels, long[] labels);

    private Span<byte> Slice(Span<byte> batch, int image) => batch.Slice(image * shape.Length, shape.Length);

    private void ReadWithBorrowed(long[] samples, IBorrowedRows borrowed, Span<byte> batch, long[] labels)
    {
        long[] owned = Array.FindAll(samples, sample => !borrowed.Contains(sample));
        Read(owned, batch[..(owned.Length * shape.Length)], labels);
        byte[] row = ArrayPool<byte>.Shared.Rent(MeasureRow());
        // From the end, so that each owned image moves to its place before another overwrites it.
        for (int i = samples.Length - 1, unmoved = owned.Length; i >= 0; i--)
        {
            if (borrowed.Contains(samples[i]))
            {
                borrowed.Read(samples[i], row.AsSpan(0, MeasureRow()));
                Slice(row, 0).CopyTo(Slice(batch, i));
                labels[i] = BinaryPrimitives.ReadInt64LittleEndian(row.AsSpan(shape.Length));
                continue;
            }

            unmoved--;
            Slice(batch, unmoved).CopyTo(Slice(batch, i));
            labels[i] = labels[unmoved];
        }

        ArrayPool<byte>.Shared.Return(row);
    }

    // There are none outside a training epoch.
    private ImageMove[] DrawMoves(ReadOnlySpan<long> samples)
    {
        if (epochSeed is not { } seed) return [];
        bool mayFlip = Augmentation == ImageAugmentation.Flip;
        return Array.ConvertAll(samples.ToArray(), sample => ImageMove.Draw(new SplitMix64(seed, sample), shape, mayFlip));
    }

    private void MoveInPlace(ImageMove[] moves, Span<byte> batch)
    {
        byte[] original = ArrayPool<byte>.Shared.Rent(shape.Length);
        for (int i = 0; i < moves.Length; i++)
        {
            Slice(batch, i).CopyTo(original);
            moves[i].Apply(original, Slice(batch, i));
        }

        ArrayPool<byte>.Shared.Return(original);
    }
}
