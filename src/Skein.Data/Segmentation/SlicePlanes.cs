using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>Keeps the volumes of a segmenter in one plane, because a 2-D network finds next to nothing in another.</summary>
internal static class SlicePlanes
{
    public const string Rule = $"'{SliceStack.PlaneField}' must be axial, coronal or sagittal";

    private static readonly string?[] Names = [null, "sagittal", "coronal", "axial"];

    public static string? Format(SlicePlane plane) => Names[(int)plane];

    /// <summary>Reverses <see cref="Format"/>; returns null for an invalid name.</summary>
    public static SlicePlane? Parse(string? name) => Names.Contains(name) ? (SlicePlane)Array.IndexOf(Names, name) : null;

    public static bool Differ(SlicePlane one, SlicePlane other) => one != other && one != SlicePlane.None && other != SlicePlane.None;

    /// <summary>Returns the plane of over two thirds of some scanned images. Without one, a model learns each in its own.</summary>
    public static SlicePlane FindUsual(MaskedImage[] images) =>
        images.CountBy(static image => image.Facts.Plane).FirstOrDefault(count => 3 * count.Value > 2 * images.Length).Key;

    public static MaskedImage[] Assign(MaskedImage[] images, SlicePlane plane) =>
        Array.ConvertAll(images, image => image with { Plane = plane });

    /// <summary>Returns a warning about the DICOM series in another plane, which are not resliced; null if there are none.</summary>
    public static Notice? Compare(ImageEntry[] images, SlicePlane plane)
    {
        ImageEntry[] others = Array.FindAll(images, image => image.Parts is [var first, ..] && Differ(ReadPlane(first), plane));
        if (others is []) return null;
        return new(NoticeCode.ImageRange,
            $"the model expects {Format(plane)} slices, so it will miss objects in {others.Length:N0} DICOM series in another plane, such "
            + $"as {others[0].Path}: convert them to NIfTI, which is resliced");
    }

    private static SlicePlane ReadPlane(ImageEntry slice) => VolumeGeometry.FindPlane(slice.Read(DicomFile.ReadHeader).Directions[2]);
}
