using System.Buffers;
using System.Runtime.CompilerServices;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Units;
using Skein.Data.Images;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>
/// Gives random access to the slices of scanned images. A compressed volume can only be read whole, so each image is decoded when it is
/// first needed, and kept at the model's scale: in memory for a small set, and otherwise in an unnamed file. Thread-safe.
/// </summary>
internal sealed class SliceStore : IDisposable
{
    /// <summary>The size up to which a set stays in memory. The system caches the file of a larger one as far as it has room.</summary>
    public const int MemoryBytes = 16 << 20;

    // Masks keep their own resolution up to this multiple of the input's, because each resampling moves their edges.
    private const int MaskDetail = 2;

    private readonly int[] starts;
    private readonly Letterbox[] boxes;
    private readonly Lazy<Block>[] blocks;
    private readonly Lazy<SafeFileHandle>? file;
    private long fileLength;

    public SliceStore(MaskedImage[] images, SegmenterSpec spec, long memoryBytes = MemoryBytes, Action<string>? report = null)
    {
        Images = images;
        Spec = spec;
        starts = new int[images.Length + 1];
        for (int at = 0; at < images.Length; at++) starts[at + 1] = checked(starts[at] + images[at].Facts.Slices);
        boxes = Array.ConvertAll(images, image => spec.Plan(image.Facts.Outline).Box);
        var progress = new ImageProgress(report, done => $"decoding volumes: {done:N0} of {images.Length:N0}");
        blocks = [.. images.Select((_, at) => new Lazy<Block>(() => progress.Count(() => Decode(at))))];
        Bytes = images.Select((image, at) => (long)image.Facts.Slices * (MeasureSlice(at) + MeasureMask(at).Length)).Sum();
        if (Bytes > memoryBytes) file = new(SpillFile.CreateUnnamed);
    }

    public MaskedImage[] Images { get; }

    public SegmenterSpec Spec { get; }

    /// <summary>The number of slices.</summary>
    public int Count => starts[^1];

    /// <summary>The size of all decoded slices and masks.</summary>
    public long Bytes { get; }

    /// <summary>Returns the shape of an image's slices with their neighbors, which is at least that of the input.</summary>
    public ImageShape MeasureStack(int image) => Spec.Stack with { Height = boxes[image].Canvas.Height, Width = boxes[image].Canvas.Width };

    /// <summary>Returns the shape of an image's masks, which cover its slices at another resolution.</summary>
    public ImageShape MeasureMask(int image)
    {
        Letterbox box = boxes[image];
        var finest = new ImageShape(MaskDetail * box.Canvas.Height, MaskDetail * box.Canvas.Width, 1);
        if (box.Content != box.Canvas) return finest;
        return new(Math.Min(box.Image.Height, finest.Height), Math.Min(box.Image.Width, finest.Width), 1);
    }

    /// <summary>Returns the index of a sample's image, and its slice in that image.</summary>
    public (int Image, int Slice) Locate(long sample)
    {
        int found = Array.BinarySearch(starts, (int)sample);
        int image = found >= 0 ? found : ~found - 1;
        return (image, (int)sample - starts[image]);
    }

    /// <summary>Returns the slices of an image that show an object.</summary>
    public ReadOnlySpan<int> ListMarked(int image) => blocks[image].Value.Marked;

    /// <summary>Writes a slice in the shape of <see cref="MeasureStack"/> and its classes, and returns the mask's shape.</summary>
    public ImageShape Read(int image, int slice, Span<byte> pixels, Span<byte> mask)
    {
        Block block = blocks[image].Value;
        int slices = Images[image].Facts.Slices;
        int sliceLength = MeasureSlice(image);
        int first = Math.Max(0, slice - Spec.Neighbors);
        int length = (Math.Min(slices, slice + Spec.Neighbors + 1) - first) * sliceLength;
        byte[] near = ArrayPool<byte>.Shared.Rent(length);
        Copy(block.Pixels, first * sliceLength, near.AsSpan(0, length));
        SliceStack.Write(near.AsSpan(0, length), sliceLength, slice - first, Spec.Neighbors, pixels);
        ArrayPool<byte>.Shared.Return(near);

        ImageShape shape = MeasureMask(image);
        Copy(block.Masks, slice * shape.Length, mask[..shape.Length]);
        return shape;
    }

    public void Dispose()
    {
        if (file is { IsValueCreated: true }) file.Value.Dispose();
    }

    /// <summary>Puts masks on their canvases by the nearest pixels. The padding is not learned.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static byte[] Place(byte[] masks, int slices, Letterbox box, ImageShape to)
    {
        if (box.Content == box.Canvas && box.Image == (to.Height, to.Width)) return masks;
        (int[] rows, int[] columns) = box.FindNearest(to.Height, to.Width);
        var placed = new byte[checked(slices * to.Length)];
        int written = 0;
        for (int slice = 0; slice < slices; slice++)
        {
            foreach (int row in rows)
            {
                int start = ((slice * box.Image.Height) + row) * box.Image.Width;
                foreach (int column in columns) placed[written++] = row < 0 || column < 0 ? MaskClasses.Ignored : masks[start + column];
            }
        }

        return placed;
    }

    private int MeasureSlice(int image) => MeasureStack(image).Length / ((2 * Spec.Neighbors) + 1);

    private Block Decode(int image) => CaseReader.Read(Images[image], reader =>
    {
        VolumeOutline outline = Images[image].Facts.Outline;
        if (reader.Outline != outline)
        {
            throw new InvalidDataException(
                $"{Images[image].Image.Path} has changed its size or geometry since the job began: restore it, or train again");
        }

        ImageShape shape = MeasureMask(image);
        byte[] masks = Place(reader.ReadClasses(Spec.Classes), outline.Slices, boxes[image], shape);
        byte[] pixels = reader.Decode(Spec);
        int[] marked = [.. Enumerable.Range(0, outline.Slices).Where(IsMarked)];
        return new Block(Keep(pixels), Keep(masks), marked);

        bool IsMarked(int slice) => masks.AsSpan(slice * shape.Length, shape.Length).ContainsAnyExcept<byte>(0, MaskClasses.Ignored);
    });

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
