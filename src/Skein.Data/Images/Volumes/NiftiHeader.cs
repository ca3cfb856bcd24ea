using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>The numbers of a NIfTI-1 or NIfTI-2 header. Its texts and extensions, which may name a patient, are never kept.</summary>
internal sealed class NiftiHeader
{
    public const int Version1Bytes = 348, Version2Bytes = 540;

    // The offsets of the fields in the two versions.
    private static readonly (int First, int Second)
        Magic = (344, 4), Dim = (40, 16), DataType = (70, 12), BitPix = (72, 14), PixDim = (76, 104), VoxOffset = (108, 168),
        Scaling = (112, 176), Units = (123, 500), Codes = (252, 344), Quatern = (256, 352), SRow = (280, 400);

    private readonly double[] dimensions, spacings, units, codes, quaternion, affine;

    private NiftiHeader(byte[] bytes)
    {
        bool isFirst = bytes.Length == Version1Bytes;
        if (!bytes.AsSpan(isFirst ? Magic.First : Magic.Second).StartsWith("n+"u8))
        {
            throw new InvalidDataException("it is damaged, or the header of a .hdr and .img pair: save the scan as one .nii file");
        }

        IsBigEndian = bytes[0] == 0;
        dimensions = ReadField<short, long>(bytes, Dim, 8);
        spacings = ReadField<float, double>(bytes, PixDim, 8);
        units = ReadField<byte, int>(bytes, Units, 1);
        codes = ReadField<short, int>(bytes, Codes, 2);
        quaternion = ReadField<float, double>(bytes, Quatern, 6);
        affine = ReadField<float, double>(bytes, SRow, 12);
        Type = (NiftiType)ReadField<short, short>(bytes, DataType, 1)[0];
        double[] scaling = ReadField<float, double>(bytes, Scaling, 2);
        bool isScaled = double.IsFinite(scaling[0]) && scaling[0] != 0;
        Slope = isScaled ? scaling[0] : 1;
        Intercept = isScaled ? scaling[1] : 0;
        if (!double.IsFinite(Intercept)) throw Damaged("scl_inter");
        Lengths = CheckLengths();
        Geometry = ComputeGeometry();
    }

    public bool IsBigEndian { get; }

    public NiftiType Type { get; }

    public double Slope { get; }

    public double Intercept { get; }

    /// <summary>The voxels along the three stored axes.</summary>
    public int[] Lengths { get; }

    /// <summary>The volumes along the fourth axis, or along the fifth, where ITK stores channels.</summary>
    public int Modalities => (int)dimensions[..((int)dimensions[0] + 1)].Skip(4).Aggregate(1.0, static (all, length) => all * length);

    /// <summary>Of the stored axes: by the sform, else the qform, else the spacings alone.</summary>
    public VolumeGeometry Geometry { get; }

    /// <summary>The millimeters in a unit of the <see cref="Geometry"/>, which may be a meter or a micrometer.</summary>
    public float Unit => ((int)units[0] & 7) switch { 1 => 1000, 3 => 0.001f, _ => 1 };

    public bool IsOriented => codes[0] > 0 || codes[1] > 0;

    public bool HasIdentityMatrix => ComputeAffine().SequenceEqual([Vector3.UnitX, Vector3.UnitY, Vector3.UnitZ, Vector3.Zero]);

    /// <exception cref="InvalidDataException">The voxels are not real numbers.</exception>
    public int VoxelBytes => Type switch
    {
        NiftiType.UInt8 or NiftiType.Int8 => 1,
        NiftiType.UInt16 or NiftiType.Int16 => 2,
        NiftiType.UInt32 or NiftiType.Int32 or NiftiType.Float32 => 4,
        NiftiType.UInt64 or NiftiType.Int64 or NiftiType.Float64 => 8,
        _ => throw new InvalidDataException($"its NIfTI datatype is {Type}, but only integers and floats are read: save it as float32"),
    };

    /// <summary>Reads a file up to its first voxel.</summary>
    /// <exception cref="InvalidDataException">The header is damaged, or describes too many volumes.</exception>
    public static NiftiHeader Read(ScanBytes file)
    {
        byte[] start = file.Read(sizeof(int));
        int length = ScanFormats.FindNiftiHeaderBytes(start);
        if (length == 0) throw new InvalidDataException("it is compressed with gzip, but is not a NIfTI file");
        byte[] bytes = [.. start, .. file.Read(length - start.Length)];
        var header = new NiftiHeader(bytes);
        double offset = ReadField<float, long>(bytes, VoxOffset, 1)[0];
        if (offset is not (>= 0 and <= ScanBytes.MaxHeaderBytes)) throw Damaged("vox_offset");
        file.Skip(Math.Max(sizeof(int), (long)offset - length));
        return header;
    }

    /// <summary>Returns the width and height of a view's pixels in millimeters; zero if they are unknown.</summary>
    public Vector2 MeasurePixel(VolumeAxis[] view)
    {
        const float Rounding = 1e-4f;

        // Some writers put only directions into the sform, and leave the spacing to pixdim.
        bool hasUnitSteps = Array.TrueForAll(Geometry.Steps, static step => Math.Abs(step.Length() - 1) < Rounding);
        var declared = new Vector2((float)spacings[1 + view[0].Stored], (float)spacings[1 + view[1].Stored]);
        bool isDeclared = float.IsNormal(declared.X * declared.Y);
        return Unit * (hasUnitSteps && isDeclared ? Vector2.Abs(declared) : Geometry.Turn(view).Spacing);
    }

    /// <summary>Returns a NIfTI-1 header with this geometry, for unsigned labels of one or two bytes.</summary>
    public byte[] EncodeForMask(int labelBytes)
    {
        var bytes = new byte[Version1Bytes + sizeof(int)];
        Write<int>(0, Version1Bytes);
        Write<short>(Dim.First, Modalities == 1 ? dimensions : [3, .. dimensions[1..4], 1, 1, 1, 1]);
        Write<short>(DataType.First, (int)(labelBytes == 1 ? NiftiType.UInt8 : NiftiType.UInt16));
        Write<short>(BitPix.First, 8 * labelBytes);
        Write<float>(PixDim.First, spacings);
        Write<float>(VoxOffset.First, bytes.Length);
        Write<float>(Scaling.First, 1, 0);
        Write<byte>(Units.First, units);
        Write<short>(Codes.First, codes);
        Write<float>(Quatern.First, quaternion);
        Write<float>(SRow.First, affine);
        "n+1"u8.CopyTo(bytes.AsSpan(Magic.First));
        return bytes;

        void Write<T>(int offset, params double[] values) where T : unmanaged, INumber<T> =>
            MemoryMarshal.AsBytes(Array.ConvertAll(values, T.CreateSaturating).AsSpan()).CopyTo(bytes.AsSpan(offset));
    }

    private static InvalidDataException Damaged(string field) => new($"its NIfTI header has an invalid {field}");

    private static double[] ReadField<TFirst, TSecond>(byte[] header, (int First, int Second) offsets, int count)
        where TFirst : unmanaged, INumber<TFirst>
        where TSecond : unmanaged, INumber<TSecond>
    {
        return header.Length == Version1Bytes ? ReadAt<TFirst>(offsets.First) : ReadAt<TSecond>(offsets.Second);

        double[] ReadAt<T>(int offset) where T : unmanaged, INumber<T>
        {
            Span<byte> numbers = header.AsSpan(offset, count * Unsafe.SizeOf<T>()).ToArray();
            if (header[0] == 0) ScanBytes.SwapBytes(numbers, Unsafe.SizeOf<T>());
            return Array.ConvertAll(MemoryMarshal.Cast<byte, T>(numbers).ToArray(), double.CreateTruncating);
        }
    }

    private static Vector3 ToVector(double x, double y, double z) => new((float)x, (float)y, (float)z);

    private int[] CheckLengths()
    {
        if (dimensions[0] is < 2 or > 7) throw Damaged("dim");
        double[] used = dimensions[1..((int)dimensions[0] + 1)];
        if (used.Any(static length => length is < 1 or > short.MaxValue)) throw Damaged("dim");
        if (Modalities > SliceStack.MaxModalities)
        {
            throw new InvalidDataException(
                $"it has {string.Join('×', used)} voxels, and a model reads at most {SliceStack.MaxModalities} channels: "
                + "take some volumes, as in `fslroi IN OUT 0 1`");
        }

        return [.. used.Append(1).Take(3).Select(static length => (int)length)];
    }

    private VolumeGeometry ComputeGeometry()
    {
        // NIfTI's coordinates grow to the right and to the front.
        Vector3[] columns = Array.ConvertAll(ComputeAffine(), static column => column * new Vector3(-1, -1, 1));
        Vector3[] steps = columns[..3];
        if (Lengths[2] == 1 && steps[2] == Vector3.Zero) steps[2] = Vector3.Cross(steps[0], steps[1]);
        if (!float.IsNormal(Vector3.Dot(Vector3.Cross(steps[0], steps[1]), steps[2]))) throw Damaged("orientation");
        Vector3 center = columns[3];
        for (int axis = 0; axis < steps.Length; axis++) center += steps[axis] * (Lengths[axis] - 1) / 2;
        return new(steps, center);
    }

    private Vector3[] ComputeAffine()
    {
        if (codes[1] > 0) return [.. Enumerable.Range(0, 4).Select(at => ToVector(affine[at], affine[at + 4], affine[at + 8]))];
        float[] sizes = Array.ConvertAll(spacings[1..4], static spacing => spacing == 0 ? 1 : (float)Math.Abs(spacing));
        Vector3[] steps = [sizes[0] * Vector3.UnitX, sizes[1] * Vector3.UnitY, sizes[2] * Vector3.UnitZ];
        if (codes[0] <= 0) return [.. steps, Vector3.Zero];

        if (spacings[0] < 0) steps[2] = -steps[2];
        Vector3 axis = ToVector(quaternion[0], quaternion[1], quaternion[2]);
        var rotation = new Quaternion(axis, MathF.Sqrt(Math.Max(0, 1 - axis.LengthSquared())));
        return [.. steps.Select(step => Vector3.Transform(step, rotation)), ToVector(quaternion[3], quaternion[4], quaternion[5])];
    }
}

/// <summary>The codes of a header's <c>datatype</c>.</summary>
internal enum NiftiType
{
    UInt8 = 2,
    Int16 = 4,
    Int32 = 8,
    Float32 = 16,
    Complex64 = 32,
    Float64 = 64,
    Rgb24 = 128,
    Int8 = 256,
    UInt16 = 512,
    UInt32 = 768,
    Int64 = 1024,
    UInt64 = 1280,
}
