using System.IO.Compression;
using System.Numerics;
using System.Runtime.InteropServices;

namespace Skein.Data.Images;

/// <summary>A NIfTI file, whose slices look like those of a DICOM series in whatever order it stores its voxels.</summary>
internal sealed class NiftiVolume : ImageVolume
{
    private static readonly VolumeAxis[] StoredOrder = [new(0), new(1), new(2)];

    private readonly NiftiHeader header;
    private readonly VolumeAxis[] axes;
    private readonly byte[] voxels;

    // The stored index of the view's first voxel, and the distances to the next column, row and slice.
    private readonly int corner;
    private readonly int[] strides;

    private NiftiVolume(NiftiHeader header, VolumeAxis[] axes, byte[] voxels)
        : base(Measure(header, axes))
    {
        this.header = header;
        this.axes = axes;
        this.voxels = voxels;
        int[] lengths = header.Lengths;
        int[] stored = [1, lengths[0], lengths[0] * lengths[1]];
        strides = Array.ConvertAll(axes, axis => axis.IsReversed ? -stored[axis.Stored] : stored[axis.Stored]);
        corner = axes.Where(static axis => axis.IsReversed).Sum(axis => stored[axis.Stored] * (lengths[axis.Stored] - 1));
    }

    public override int Channels => 1;

    public override ValueScale Scale => ValueScale.Unknown;

    public override VolumeGeometry? Geometry => header.IsOriented ? header.Geometry.Turn(axes) : null;

    public static (int Slices, int Height, int Width) Measure(Stream file)
    {
        using GZipStream? unzipped = Unzip(file);
        var header = NiftiHeader.Read(new(unzipped ?? file, file.Length));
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
        byte[] voxels = content.Read(ScanBytes.CheckSize(Measure(header, axes), header.VoxelBytes));

        // Reading past the end verifies gzip's checksum.
        content.TryFill(stackalloc byte[1]);
        if (header.IsBigEndian) ScanBytes.SwapBytes(voxels, header.VoxelBytes);
        return new(header, axes, voxels);
    }

    public override ImageVolume Reslice(SlicePlane plane)
    {
        if (plane == SlicePlane.None || Plane == SlicePlane.None) return this;
        return new NiftiVolume(header, header.Geometry.Align(plane), voxels) { Source = Source };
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

    /// <summary>Writes labels [slices, height, width] as a NIfTI file with this one's geometry and order of voxels.</summary>
    /// <exception cref="InvalidDataException">A label is a color.</exception>
    public void WriteMask(Stream output, ReadOnlySpan<int> labels, bool compress)
    {
        ArgumentOutOfRangeException.ThrowIfNotEqual(labels.Length, Slices * Height * Width);
        if (labels.ContainsAnyExceptInRange(0, ushort.MaxValue))
        {
            throw new InvalidDataException("the model's classes are colors, which a NIfTI mask cannot hold: train it on gray masks");
        }

        int labelBytes = MaskLabels.CountGrayBytes(labels);
        var stored = new byte[checked(labels.Length * labelBytes)];
        for (int row = 0; row < Slices * Height; row++)
        {
            int place = LocateRow(row / Height, row % Height);
            foreach (int label in labels.Slice(row * Width, Width))
            {
                for (int part = 0; part < labelBytes; part++) stored[(place * labelBytes) + part] = (byte)(label >> (8 * part));
                place += strides[0];
            }
        }

        using GZipStream? zipped = compress ? new(output, CompressionLevel.Optimal, leaveOpen: true) : null;
        Stream target = zipped ?? output;
        target.Write(header.EncodeForMask(labelBytes));
        target.Write(stored);
    }

    private static GZipStream? Unzip(Stream file) =>
        ScanFormats.IsGzip(ScanFormats.ReadHead(file)) ? new(file, CompressionMode.Decompress, leaveOpen: true) : null;

    private static (int Slices, int Height, int Width) Measure(NiftiHeader header, VolumeAxis[] axes) =>
        (header.Lengths[axes[2].Stored], header.Lengths[axes[1].Stored], header.Lengths[axes[0].Stored]);

    // Scripts often save a mask with an identity matrix. Turning such a mask would mirror it against its image.
    private static VolumeAxis[] AlignMask(NiftiHeader mask, ImageVolume image)
    {
        VolumeAxis[] ofImage = (image as NiftiVolume)?.axes ?? StoredOrder;
        if (!mask.IsOriented || image.Geometry is not { } geometry) return ofImage;
        VolumeAxis[] aligned = mask.Geometry.Align(geometry.Steps);
        if (aligned.SequenceEqual(ofImage) || mask.Geometry.Coincides(geometry)) return aligned;
        throw new InvalidDataException("the mask has another orientation and position than its image: save it with the image's affine");
    }

    private int LocateRow(int slice, int row) => corner + (slice * strides[2]) + (row * strides[1]);

    private void Rescale<T>(int slice, Span<float> values)
        where T : unmanaged, INumber<T>
    {
        ReadOnlySpan<T> stored = MemoryMarshal.Cast<byte, T>(voxels.AsSpan());
        for (int row = 0; row < Height; row++)
        {
            int place = LocateRow(slice, row);
            foreach (ref float value in values.Slice(row * Width, Width))
            {
                value = (float)((double.CreateTruncating(stored[place]) * header.Slope) + header.Intercept);
                place += strides[0];
            }
        }
    }
}
