using System.Numerics;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>The geometry of a view of a photo or a volume, without its voxels.</summary>
/// <param name="Slices">1 for a photo.</param>
/// <param name="Size">The size of a slice.</param>
/// <param name="Spacing">The width and height of a pixel in millimeters; zero if they are unknown.</param>
/// <param name="Plane">The plane of its slices.</param>
/// <param name="Flaws">Those that it has for any model.</param>
internal readonly record struct VolumeOutline(int Slices, (int Height, int Width) Size, Vector2 Spacing, SlicePlane Plane, ScanFlaws Flaws)
{
    /// <summary>The number of <see cref="ImageVolume.Modalities"/>.</summary>
    public int Modalities { get; init; }

    /// <summary>The width and height of a slice in millimeters; zero if they are unknown.</summary>
    public Vector2 Extent => Spacing * new Vector2(Size.Width, Size.Height);

    public static VolumeOutline Of(ImageVolume view) =>
        new(view.Slices, (view.Height, view.Width), view.Spacing, view.Plane, view.Flaws) { Modalities = view.Modalities.Length };
}
