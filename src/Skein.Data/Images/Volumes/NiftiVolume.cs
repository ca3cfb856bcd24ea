using System.IO.Compression;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>A NIfTI file, whose slices look like those of a DICOM series in whatever order it stores its voxels.</summary>
/// <remarks>
/// Values are scaled by <c>scl_slope</c> and <c>scl_inter</c>. Slices are axial, unless another axis is clearly thicker. RGB and complex
/// voxels are refused, and so is a fourth dimension, except as a segmenter's channels.
/// </remarks>
internal sealed class NiftiVolume : ImageVolume
{
    private readonly NiftiHeader header;
    private readonly byte[] voxels;

    private NiftiVolume(NiftiHeader header, VolumeAxis[] axes, byte[] voxels)
        : base(Measure(header, axes))
    {
        this.header = header;
        this.voxels = voxels;
        Order = new(header.Lengths, axes);
    }

    public override int Channels => 1;

    public override ValueScale Scale => ValueScale.Unknown;

    public override VolumeGeometry? Geometry => header.IsOriented ? header.Geometry.Turn(Order.Axes) : null;

    public override Vector2 Spacing => header.MeasurePixel(Order.Axes);

    public override VoxelOrder Order { get; }

    public override ImageVolume[] Modalities => [this, .. Further];

    public bool HasIdentityMatrix => header.HasIdentityMatrix;

    private NiftiVolume[] Further { get; init; } = [];

    public static NiftiHeader ReadHeader(Stream file)
    {
        using GZipStream? unzipped = Unzip(file);
        return NiftiHeader.Read(new(unzipped ?? file, file.Length));
    }

    public static (int Slices, int Height, int Width) Measure(Stream file)
    {
        NiftiHeader header = ReadHeader(file);
        (int, int, int) size = Measure(header, header.Geometry.ChooseView(header.Lengths));
        ScanBytes.CheckSize(size, header.VoxelBytes);
        return size;
    }

    /// <summary>Reads a scan, or the mask of <paramref name="masked"/> in the view of that image.</summary>
    /// <exception cref="InvalidDataException">The file is damaged, unsupported or too large.</exception>
    public static NiftiVolume Read(Stream file, ImageVolume? masked)
    {
        using GZipStream? unzipped = Unzip(file);
        var content = new ScanBytes(unzipped ?? file, file.Length);
        var header = NiftiHeader.Read(content);
        VolumeAxis[] axes = masked is null ? header.Geometry.ChooseView(header.Lengths) : AlignMask(header, masked);
        if (masked is not null && header.Modalities > 1)
        {
            throw new InvalidDataException($"it has {header.Modalities} volumes, but a mask is one, with a value for each class");
        }

        int length = ScanBytes.CheckSize(Measure(header, axes), header.VoxelBytes * header.Modalities) / header.Modalities;
        var volumes = new NiftiVolume[header.Modalities];
        for (int at = 0; at < volumes.Length; at++)
        {
            byte[] voxels = content.Read(length);
            if (header.IsBigEndian) ScanBytes.SwapBytes(voxels, header.VoxelBytes);
            volumes[at] = new(header, axes, voxels);
        }

        // Reading past the end verifies gzip's checksum.
        content.TryFill(stackalloc byte[1]);
        return new(header, axes, volumes[0].voxels) { Further = volumes[1..] };
    }

    /// <summary>Returns a scan with the volume of another file as its last channel.</summary>
    /// <exception cref="InvalidDataException">That file is damaged, or their voxels do not coincide.</exception>
    public static ImageVolume AddChannel(ImageVolume scan, ImageEntry file)
    {
        if (scan is NiftiVolume first && file.OpenVolume() is NiftiVolume { Further: [] } added && first.HasGridOf(added))
        {
            return new NiftiVolume(first.header, first.Order.Axes, first.voxels) { Further = [.. first.Further, added] };
        }

        throw file.Undecodable(new InvalidDataException("it is not one volume with the size and the affine of its case's first channel"));
    }

    public override ImageVolume Reslice(SlicePlane plane)
    {
        if (plane == SlicePlane.None || Plane == SlicePlane.None) return this;
        return Turn(header.Geometry.ChooseView(header.Lengths, plane).Axes);
    }

    public override void ReadValues(int slice, Span<float> values)
    {
        switch (header.Type)
        {
            case NiftiType.UInt8: Rescale<byte>(slice, values); break;
            case NiftiType.Int8: Rescale<sbyte>(slice, values); break;
            case NiftiType.UInt16: Rescale<ushort>(slice, values); break;
            case NiftiType.Int16: Rescale<short>(slice, values); break;
            case NiftiType.UInt32: Rescale<uint>(slice, values); break;
            case NiftiType.Int32: Rescale<int>(slice, values); break;
            case NiftiType.UInt64: Rescale<ulong>(slice, values); break;
            case NiftiType.Int64: Rescale<long>(slice, values); break;
            case NiftiType.Float32: Rescale<float>(slice, values); break;
            default: Rescale<double>(slice, values); break;
        }
    }

    /// <summary>Writes a NIfTI file with this one's geometry, given each stored voxel's index into some labels.</summary>
    /// <exception cref="InvalidDataException">A label is a color.</exception>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void WriteMask(Stream output, byte[] classes, int[] labels, bool compress)
    {
        ArgumentOutOfRangeException.ThrowIfNotEqual(classes.Length, Slices * Height * Width);
        int[] used = [.. labels.Where((_, index) => classes.Contains((byte)index))];
        if (used.ContainsAnyExceptInRange(0, ushort.MaxValue))
        {
            throw new InvalidDataException("the model's classes are colors, which a NIfTI mask cannot hold: train it on gray masks");
        }

        int labelBytes = MaskLabels.CountGrayBytes(used);
        using GZipStream? zipped = compress ? new(output, CompressionLevel.Optimal, leaveOpen: true) : null;
        Stream target = zipped ?? output;
        target.Write(header.EncodeForMask(labelBytes));
        int area = Height * Width;
        var encoded = new byte[area * labelBytes];
        for (int start = 0; start < classes.Length; start += area)
        {
            int written = 0;
            foreach (byte index in classes.AsSpan(start, area))
            {
                for (int part = 0; part < labelBytes; part++) encoded[written++] = (byte)(labels[index] >> (8 * part));
            }

            target.Write(encoded);
        }
    }

    private static GZipStream? Unzip(Stream file) =>
        ScanFormats.IsGzip(ScanFormats.ReadHead(file)) ? new(file, CompressionMode.Decompress, leaveOpen: true) : null;

    private static (int Slices, int Height, int Width) Measure(NiftiHeader header, VolumeAxis[] axes) =>
        (header.Lengths[axes[2].Stored], header.Lengths[axes[1].Stored], header.Lengths[axes[0].Stored]);

    // Scripts often save a mask with an identity matrix. Turning such a mask would mirror it against its image.
    private static VolumeAxis[] AlignMask(NiftiHeader mask, ImageVolume image)
    {
        VolumeAxis[] ofImage = image.Order.Axes;
        if (!mask.IsOriented || image.Geometry is not { } geometry) return ofImage;
        VolumeAxis[] aligned = mask.Geometry.Align(geometry.Steps);
        if (aligned.SequenceEqual(ofImage) || mask.Geometry.Coincides(geometry)) return aligned;
        throw new InvalidDataException("the mask has another orientation and position than its image: save it with the image's affine");
    }

    private NiftiVolume Turn(VolumeAxis[] axes) =>
        new(header, axes, voxels) { Source = Source, Further = Array.ConvertAll(Further, channel => channel.Turn(axes)) };

    private bool HasGridOf(NiftiVolume other) => header.Lengths.SequenceEqual(other.header.Lengths)
        && Order.Axes.SequenceEqual(other.Order.Axes) && header.Geometry.HasGridOf(other.header.Geometry);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Rescale<T>(int slice, Span<float> values)
        where T : unmanaged, INumber<T>
    {
        ReadOnlySpan<T> stored = MemoryMarshal.Cast<byte, T>(voxels.AsSpan());
        double slope = header.Slope;
        double intercept = header.Intercept;
        int stride = Order.ColumnStride;
        for (int row = 0; row < Height; row++)
        {
            int place = Order.LocateRow(slice, row);
            foreach (ref float value in values.Slice(row * Width, Width))
            {
                value = (float)((double.CreateTruncating(stored[place]) * slope) + intercept);
                place += stride;
            }
        }
    }
}
