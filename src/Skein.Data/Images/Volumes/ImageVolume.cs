using System.Buffers;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>The slices of a scan in memory; a photo is one slice. Thread-safe.</summary>
internal abstract class ImageVolume((int Slices, int Height, int Width) size)
{
    private static readonly PixelRange Unchanged = new(0, byte.MaxValue);

    private ResolvedRange? resolved;

    public int Slices => size.Slices;

    public int Height => size.Height;

    public int Width => size.Width;

    /// <summary>The number of values of a pixel: 1 or 3.</summary>
    public abstract int Channels { get; }

    /// <summary>Its channels as volumes in the same view, such as the sequences of an MRI. This volume is the first.</summary>
    public virtual ImageVolume[] Modalities => [this];

    public abstract ValueScale Scale { get; }

    /// <summary>Null if the file does not say where it lies in the patient.</summary>
    public virtual VolumeGeometry? Geometry => null;

    /// <summary>The width and height of a pixel in millimeters; zero if they are unknown.</summary>
    public virtual Vector2 Spacing => Vector2.Zero;

    /// <summary>How its slices run through the stored voxels.</summary>
    public virtual VoxelOrder Order => new([Width, Height, Slices]);

    public virtual ScanFlaws Flaws => ScanFlaws.None;

    public SlicePlane Plane => Slices > 1 && Geometry is { } geometry ? VolumeGeometry.FindPlane(geometry.Steps[2]) : SlicePlane.None;

    /// <summary>The file that errors name, or null.</summary>
    public ImageEntry? Source { get; set; }

    /// <summary>The number of values of a slice.</summary>
    public int SliceLength => Height * Width * Channels;

    /// <summary>Returns the standard view of a scan in a plane, or by default in its own.</summary>
    public virtual ImageVolume Reslice(SlicePlane plane) => this;

    /// <summary>Writes a slice's values [height, width, channels], after the file's rescaling.</summary>
    /// <exception cref="InvalidDataException">The image is damaged.</exception>
    public abstract void ReadValues(int slice, Span<float> values);

    /// <summary>Writes a slice as a model's pixels. Percentiles are those of the whole volume.</summary>
    /// <inheritdoc cref="ReadValues" path="/exception"/>
    public virtual void Decode(int slice, ImageShape shape, Span<byte> pixels)
    {
        PixelRange range = ResolveRange(shape);
        float[] values = ArrayPool<float>.Shared.Rent(SliceLength);
        byte[] shades = ArrayPool<byte>.Shared.Rent(SliceLength);
        ReadValues(slice, values.AsSpan(0, SliceLength));
        range.Map(values.AsSpan(0, SliceLength), shades);
        BilinearResize.Fit(shades.AsSpan(0, SliceLength), Height, Width, range: null, pixels[..shape.Length], shape.Height, shape.Width);
        ArrayPool<float>.Shared.Return(values);
        ArrayPool<byte>.Shared.Return(shades);
    }

    /// <summary>Writes a slice of a mask as <see cref="MaskLabels"/> [height, width].</summary>
    /// <exception cref="InvalidDataException">The mask is damaged, or a value is not a label.</exception>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void ReadLabels(int slice, Span<int> labels)
    {
        float[] values = ArrayPool<float>.Shared.Rent(SliceLength);
        ReadValues(slice, values.AsSpan(0, SliceLength));
        int channels = Channels;
        ReadOnlySpan<int> bits = MemoryMarshal.Cast<float, int>(values.AsSpan(0, SliceLength));
        for (int at = 0; at < Height * Width;)
        {
            ReadOnlySpan<float> pixel = values.AsSpan(at * channels, channels);
            int label = MaskLabels.ToLabel(pixel) ?? throw NameFile(
                new($"a mask must have whole numbers from 0 to {ushort.MaxValue} or 8-bit colors, but it has the value {pixel[0]}"));
            int run = Math.Max(1, MaskLabels.MeasureRun(bits[(at * channels)..]) / channels);
            labels.Slice(at, run).Fill(label);
            at += run;
        }

        ArrayPool<float>.Shared.Return(values);
    }

    public PercentileSearch FindPercentiles(params double[] percents)
    {
        var search = new PercentileSearch(percents);
        float[] rented = ArrayPool<float>.Shared.Rent(SliceLength);
        Span<float> values = rented.AsSpan(0, SliceLength);
        if (Slices == 1) ReadValues(0, values);
        else WholeNumberCounts.TryCount(this, values)?.Complete(search);
        for (; !search.IsDone; search.EndPass())
        {
            for (int slice = 0; slice < Slices; slice++)
            {
                if (Slices > 1) ReadValues(slice, values);
                search.Add(values);
            }
        }

        ArrayPool<float>.Shared.Return(rented);
        return search;
    }

    protected InvalidDataException NameFile(InvalidDataException error) => Source?.Undecodable(error) ?? error;

    private PixelRange ResolveRange(ImageShape shape)
    {
        PixelRange range = shape.Mapping ?? PixelRange.OwnPercentiles;
        if (Scale == ValueScale.Shades && !range.IncludesBytes) return Unchanged;
        if (!range.IsRelative) return range;
        ResolvedRange? known = resolved;
        if (known?.Percentiles != range) resolved = known = new(range, PixelRange.Between(FindPercentiles(range.Low, range.High)));
        return known.Values;
    }

    private sealed record ResolvedRange(PixelRange Percentiles, PixelRange Values);
}

/// <summary>What a file says about the meaning of its values.</summary>
internal enum ValueScale
{
    /// <summary>From 0 for black to 255 for white.</summary>
    Shades,

    /// <summary>A 16-bit PNG, which is taken to have the scale of the others in its set.</summary>
    Shared,

    /// <summary>CT.</summary>
    Hounsfield,

    /// <summary>Any other modality, whose scale varies from scan to scan.</summary>
    Arbitrary,

    /// <summary>NIfTI, which names no modality.</summary>
    Unknown,
}
