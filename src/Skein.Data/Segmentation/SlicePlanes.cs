using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>Keeps the volumes of a segmenter in one plane, because a 2-D network finds next to nothing in another.</summary>
internal static class SlicePlanes
{
    public static bool Differ(SlicePlane one, SlicePlane other) => one != other && one != SlicePlane.None && other != SlicePlane.None;

    /// <summary>Returns the plane of over two thirds of some scanned images. Without one, a model learns each in its own.</summary>
    public static SlicePlane FindUsual(MaskedImage[] images) =>
        images.CountBy(static image => image.Facts.Outline.Plane).FirstOrDefault(count => 3 * count.Value > 2 * images.Length).Key;

    public static MaskedImage[] Assign(MaskedImage[] images, SliceGrid grid) =>
        Array.ConvertAll(images, image => image with { Grid = grid });
}
