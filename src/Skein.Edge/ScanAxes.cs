using System.Numerics;
using Skein.Preprocessing.Images;

namespace Skein.Edge;

/// <summary>The orientation and the spacing of a scan's voxels. Immutable.</summary>
public sealed class ScanAxes
{
    /// <summary>
    /// Takes three steps in millimeters, in DICOM's patient coordinates, which grow to the left, to the back and to the head. For NIfTI,
    /// they are the first three columns of the affine, with X and Y negated.
    /// </summary>
    /// <param name="nextColumn">From a voxel to the next one in its row.</param>
    /// <param name="nextRow">From a row to the next one.</param>
    /// <param name="nextSlice">From a slice to the next one; for a single slice, its normal.</param>
    /// <exception cref="ArgumentException">The steps span no volume.</exception>
    public ScanAxes(Vector3 nextColumn, Vector3 nextRow, Vector3 nextSlice)
    {
        if (!float.IsNormal(Vector3.Dot(Vector3.Cross(nextColumn, nextRow), nextSlice)))
        {
            throw new ArgumentException($"the steps {nextColumn}, {nextRow} and {nextSlice} span no volume: give three directions");
        }

        Geometry = new([nextColumn, nextRow, nextSlice], Center: default);
    }

    internal VolumeGeometry Geometry { get; }
}
