using System.Buffers;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Units;
using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>
/// Gives random access to the slices of scanned images. A compressed volume can only be read whole, so each image is decoded when it is
/// first needed, and kept at the model's size: in memory for a small set, and otherwise in an unnamed file. Thread-safe.
/// </summary>
internal sealed class SliceStore : IDisposable
{
    /// <summary>The size up to which a set stays in memory. The system caches the file of a larger one as far as it has room.</summary>
    public const int MemoryBytes = 16 << 20;

    // Masks keep their own resolution up to this multiple of the input's, because each resampling moves their edges.
    private const int MaskDetail = 2;

    private readonly int[] starts;
    private readonly Lazy<Block>[] blocks;
    private readonly Lazy<SafeFileHandle>? file;
    private long fileLength;

    public SliceStore(MaskedImage[] images, SegmenterSpec spec, long memoryBytes = MemoryBytes)
    {
        Images = images;
        Spec = spec;
        starts = new int[images.Length + 1];
        for (int at = 0; at < images.Length; at++) starts[at + 1] = checked(starts[at] + images[at].Facts.Slices);
        blocks = Array.ConvertAll(images, image => new Lazy<Block>(() => Decode(image)));
        Bytes = images.Sum(image => (long)image.Facts.Slices * (SliceLength + ChooseMaskShape(image).Length));
        if (Bytes > memoryBytes) file = new(SpillFile.CreateUnnamed);
    }

    public MaskedImage[] Images { get; }

    public SegmenterSpec Spec { get; }

    /// <summary>The number of slices.</summary>
    public int Count => starts[^1];

    /// <summary>The size of all decoded slices and masks.</summary>
    public long Bytes { get; }

    /// <summary>The most bytes that <see cref="Read"/> writes for a mask.</summary>
    public int MostMaskBytes => MaskDetail * MaskDetail * Spec.Input.Shape.Height * Spec.Input.Shape.Width;

    private int SliceLength => Spec.Input.Shape.Length;

    /// <summary>Returns the index of a sample's image, and its slice in that image.</summary>
    public (int Image, int Slice) Locate(long sample)
    {
        int found = Array.BinarySearch(starts, (int)sample);
        int image = found >= 0 ? found : ~found - 1;
        return (image, (int)sample - starts[image]);
    }

    /// <summary>Returns the slices of an image that show an object.</summary>
    public ReadOnlySpan<int> ListMarked(int image) => blocks[image].Value.Marked;

    /// <summary>Writes a slice in the shape of <see cref="SegmenterSpec.Stack"/> and its classes, and returns the mask's shape.</summary>
    public ImageShape Read(int image, int slice, Span<byte> pixels, Span<byte> mask)
    {
        Block block = blocks[image].Value;
        int slices = Images[image].Facts.Slices;
        int first = Math.Max(0, slice - Spec.Neighbors);
        int length = (Math.Min(slices, slice + Spec.Neighbors + 1) - first) * SliceLength;
        byte[] near = ArrayPool<byte>.Shared.Rent(length);
        Copy(block.Pixels, first * SliceLength, near.AsSpan(0, length));
        SliceStack.Write(near.AsSpan(0, length), SliceLength, slice - first, Spec.Neighbors, pixels);
        ArrayPool<byte>.Shared.Return(near);

        ImageShape shape = ChooseMaskShape(Images[image]);
        Copy(block.Masks, slice * shape.Length, mask[..shape.Length]);
        return shape;
    }

    public void Dispose()
    {
        if (file is { IsValueCreated: true }) file.Value.Dispose();
    }

    private static byte[] Shrink(byte[] masks, ImageVolume from, ImageShape to)
    {
        if (from.Height == to.Height && from.Width == to.Width) return masks;
        var shrunk = new byte[from.Slices * to.Length];
        int[] columns = [.. Enumerable.Range(0, to.Width).Select(x => (int)((x + 0.5) * from.Width / to.Width))];
        for (int y = 0; y < from.Slices * to.Height; y++)
        {
            ReadOnlySpan<byte> row = masks.AsSpan((int)((y + 0.5) * from.Height / to.Height) * from.Width, from.Width);
            for (int x = 0; x < to.Width; x++) shrunk[(y * to.Width) + x] = row[columns[x]];
        }

        return shrunk;
    }

    private ImageShape ChooseMaskShape(MaskedImage image)
    {
        (int height, int width) = image.Facts.Size;
        return new(Math.Min(height, MaskDetail * Spec.Input.Shape.Height), Math.Min(width, MaskDetail * Spec.Input.Shape.Width), 1);
    }

    private Block Decode(MaskedImage image)
    {
        (ImageVolume volume, byte[] classes) = image.Open(Spec.Classes);
        if (volume.Slices != image.Facts.Slices || (volume.Height, volume.Width) != image.Facts.Size)
        {
            throw new InvalidDataException($"{image.Image.Path} has changed its size since the job began: restore it, or train again");
        }

        ImageShape shape = ChooseMaskShape(image);
        byte[] masks = Shrink(classes, volume, shape);
        return new(Keep(Spec.Decode(volume)), Keep(masks), [.. Enumerable.Range(0, volume.Slices).Where(IsMarked)]);

        bool IsMarked(int slice) => masks.AsSpan(slice * shape.Length, shape.Length).ContainsAnyExcept<byte>(0, MaskClasses.Ignored);
    }

    private Extent Keep(byte[] bytes)
    {
        if (file is null) return new(bytes, Offset: 0);
        long offset = Interlocked.Add(ref fileLength, bytes.Length) - bytes.Length;
        try
        {
            RandomAccess.Write(file.Value, bytes, offset);
            return new(Held: null, offset);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException(
                $"cannot keep {Quantity.FormatBytes(Bytes)} of decoded images in {DataCache.Default.Folder} ({error.Message}): set "
                + "XDG_CACHE_HOME to a folder on a larger disk, or lower --image-size", error);
        }
    }

    private void Copy(Extent source, int start, Span<byte> target)
    {
        if (source.Held is { } held)
        {
            held.AsSpan(start, target.Length).CopyTo(target);
        }
        else if (RandomAccess.Read(file!.Value, target, source.Offset + start) != target.Length)
        {
            throw new IOException($"a temporary file in {DataCache.Default.Folder} is truncated: check the disk");
        }
    }

    /// <summary>Bytes in memory, or else their place in the file.</summary>
    private readonly record struct Extent(byte[]? Held, long Offset);

    private sealed record Block(Extent Pixels, Extent Masks, int[] Marked);
}
