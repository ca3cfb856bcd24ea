using System.Numerics;

namespace Skein.Preprocessing.Images;

/// <summary>Places a volume in DICOM's patient coordinates, which grow to the left, to the back and to the head, in millimeters.</summary>
/// <param name="Steps">The steps to the next column, the next row and the next slice.</param>
/// <param name="Center">The middle of the volume.</param>
internal sealed record VolumeGeometry(Vector3[] Steps, Vector3 Center)
{
    private const float ThickSlice = 1.5f;

    // Slices that are tilted by over 35 degrees, as those of the heart often are, belong to no plane.
    private const float PlaneCosine = 0.82f;

    // The columns, rows and slices of sagittal, coronal and axial DICOM series.
    private static readonly Vector3[][] Views =
    [
        [Vector3.UnitY, -Vector3.UnitZ, -Vector3.UnitX],
        [Vector3.UnitX, -Vector3.UnitZ, Vector3.UnitY],
        [Vector3.UnitX, Vector3.UnitY, Vector3.UnitZ],
    ];

    private static readonly int[][] Permutations = [[0, 1, 2], [1, 0, 2], [0, 2, 1], [2, 0, 1], [1, 2, 0], [2, 1, 0]];

    /// <summary>The width and height of a pixel; zero unless both are lengths.</summary>
    public Vector2 Spacing => float.IsNormal(Steps[0].Length() * Steps[1].Length()) ? new(Steps[0].Length(), Steps[1].Length()) : default;

    /// <summary>Returns the plane of slices with this normal.</summary>
    public static SlicePlane FindPlane(Vector3 normal) => Vector3.Abs(Vector3.Normalize(normal)) switch
    {
        { X: > PlaneCosine } => SlicePlane.Sagittal,
        { Y: > PlaneCosine } => SlicePlane.Coronal,
        { Z: > PlaneCosine } => SlicePlane.Axial,
        _ => SlicePlane.None,
    };

    /// <summary>Returns the axes of the usual view: axial, unless the volume is flat or has thick slices in another plane.</summary>
    public VolumeAxis[] ChooseView(int[] lengths)
    {
        VolumeAxis[] axial = Align(Views[^1]);
        int flat = Array.FindLastIndex(axial, axis => lengths[axis.Stored] == 1);
        float[] spacings = Array.ConvertAll(axial, axis => Steps[axis.Stored].Length());
        float median = spacings.Order().ElementAt(1);
        int across = flat >= 0 ? flat : Array.FindIndex(spacings, spacing => spacing > ThickSlice * median);
        return across < 0 ? axial : Align(Views[across]);
    }

    /// <summary>Returns the view in a plane. Without one, or if the volume is flat or oblique, it is the usual view.</summary>
    public VoxelOrder ChooseView(int[] lengths, SlicePlane plane)
    {
        VolumeAxis[] usual = ChooseView(lengths);
        int across = usual[2].Stored;
        bool reslices = plane != SlicePlane.None && lengths[across] > 1 && FindPlane(Steps[across]) != SlicePlane.None;
        return new(lengths, reslices ? Align(Views[plane - SlicePlane.Sagittal]) : usual);
    }

    /// <summary>Returns the standard view of frames within their own plane, which keeps their order.</summary>
    public VoxelOrder TurnFrames(int[] lengths)
    {
        VolumeAxis[] axes = ChooseView(lengths: [2, 2, 1]);
        return new(lengths, axes[2].Stored == 2 ? [axes[0], axes[1], new(2)] : null);
    }

    /// <summary>Returns the stored axes that are closest to three directions.</summary>
    public VolumeAxis[] Align(Vector3[] directions)
    {
        int[] best = Permutations.MaxBy(order => order.Select(ComputeCosine).Sum(MathF.Abs))!;
        return [.. best.Select((stored, at) => new VolumeAxis(stored, IsReversed: ComputeCosine(stored, at) < 0))];

        float ComputeCosine(int stored, int at) => Vector3.Dot(Vector3.Normalize(Steps[stored]), Vector3.Normalize(directions[at]));
    }

    public VolumeGeometry Turn(VolumeAxis[] axes) =>
        this with { Steps = Array.ConvertAll(axes, axis => axis.IsReversed ? -Steps[axis.Stored] : Steps[axis.Stored]) };

    /// <summary>Returns whether another volume has the same center, to within a voxel.</summary>
    public bool Coincides(VolumeGeometry other) => Vector3.Distance(Center, other.Center) <= Steps.Max(static step => step.Length());

    /// <summary>Returns whether another volume of this size has the same pixels, and the same center to within half a voxel.</summary>
    public bool HasGridOf(VolumeGeometry other)
    {
        const float Rounding = 0.01f;
        Vector3 offset = other.Center - Center;
        return Array.TrueForAll(Steps, step => Math.Abs(Vector3.Dot(offset, step)) <= (0.5f + Rounding) * step.LengthSquared())
            && Steps.Zip(other.Steps).Take(2).All(static pair => (pair.First - pair.Second).Length() <= Rounding * pair.First.Length());
    }
}

/// <summary>The anatomical plane of a volume's slices.</summary>
internal enum SlicePlane
{
    /// <summary>Unknown or oblique.</summary>
    None,
    Sagittal,
    Coronal,
    Axial,
}

/// <summary>An axis of a file, as the columns, the rows or the slices of a view.</summary>
/// <param name="Stored">From 0 for the axis that varies fastest in the file, to 2.</param>
/// <param name="IsReversed">Whether the view runs against it.</param>
internal readonly record struct VolumeAxis(int Stored, bool IsReversed = false);
