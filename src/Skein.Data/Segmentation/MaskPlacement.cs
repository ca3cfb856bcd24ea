using System.Numerics;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>Resamples a mask whose header puts it on another grid than its image's, to the nearest voxel. Not thread-safe.</summary>
internal sealed class MaskPlacement
{
    private const float Rounding = 0.01f;

    private readonly ImageVolume image, mask;
    private readonly Matrix4x4 toMask, toImage;

    // The mask's slices that the image's last slice has crossed. The next one mostly crosses the same.
    private Dictionary<int, int[]> crossed = [];

    private MaskPlacement(ImageVolume image, ImageVolume mask)
    {
        this.image = image;
        this.mask = mask;
        Matrix4x4.Invert(ToPatient(mask), out Matrix4x4 fromPatient);
        toMask = ToPatient(image) * fromPatient;
        Matrix4x4.Invert(toMask, out toImage);
    }

    /// <summary>Returns the placement of a mask that has its image's size; null if their voxels correspond.</summary>
    /// <exception cref="InvalidDataException">The mask lies outside its image, or its place is ambiguous.</exception>
    public static MaskPlacement? Find(ImageVolume image, ImageVolume mask)
    {
        if (image.Geometry is not { } ofImage || mask.Geometry is not { } ofMask) return null;
        if (image.Spacing == default || image is DicomVolume { IsClip: true } || ofImage.HasGridOf(ofMask)) return null;

        // Tools built on ITK cannot store the shear of a tilted gantry, and drop it from the masks that they save.
        if (IsSheared(ofImage) && !IsSheared(ofMask)) return null;

        // Scripts often save a mask with an identity matrix, which is a placeholder unless the image has such voxels too.
        if (mask is NiftiVolume { HasIdentityMatrix: true })
        {
            bool hasUnitSteps = Array.TrueForAll(ofImage.Steps, static step => Math.Abs(step.Length() - 1) < Rounding);
            return hasUnitSteps ? throw Refuse(mask, "has an identity matrix, but its image has another origin") : null;
        }

        var placement = new MaskPlacement(image, mask);
        return placement.IsMostlyOutside() ? throw Refuse(mask, "lies outside its image, according to its header") : placement;
    }

    /// <summary>Writes the labels of one of the image's slices. A voxel that the mask does not cover gets 0.</summary>
    public void ReadLabels(int slice, Span<int> labels)
    {
        Dictionary<int, int[]> earlier = crossed;
        crossed = [];
        for (int at = 0; at < image.Height * image.Width; at++)
        {
            Vector3 voxel = Locate(image, slice, at, toMask);
            labels[at] = Contains(mask, voxel) ? GetSlice((int)voxel.Z)[((int)voxel.Y * mask.Width) + (int)voxel.X] : 0;
        }

        int[] GetSlice(int index)
        {
            if (crossed.TryGetValue(index, out int[]? known)) return known;
            return crossed[index] = earlier.GetValueOrDefault(index) ?? ReadMask(index);
        }
    }

    private static InvalidDataException Refuse(ImageVolume mask, string problem) =>
        new($"the mask {mask.Source!.Path} {problem}: save it with its image's affine, or pass --skip-bad-rows");

    private static bool IsSheared(VolumeGeometry geometry)
    {
        Vector3[] directions = Array.ConvertAll(geometry.Steps, Vector3.Normalize);
        return directions.Take(2).Any(inPlane => Math.Abs(Vector3.Dot(inPlane, directions[2])) > Rounding);
    }

    // Maps a column, a row and a slice to the patient's coordinates.
    private static Matrix4x4 ToPatient(ImageVolume volume)
    {
        (Vector3[] steps, Vector3 center) = volume.Geometry!;
        Vector3 diagonal = (steps[0] * (volume.Width - 1)) + (steps[1] * (volume.Height - 1)) + (steps[2] * (volume.Slices - 1));
        return Matrix4x4.Create(new(steps[0], 0), new(steps[1], 0), new(steps[2], 0), new Vector4(center - (diagonal / 2), 1));
    }

    // Ties round up. Rounding them to even would repeat some columns and drop others.
    private static Vector3 Locate(ImageVolume from, int slice, int pixel, Matrix4x4 transform)
    {
        (int row, int column) = Math.DivRem(pixel, from.Width);
        Vector3 place = Vector3.Transform(new(column, row, slice), transform) + new Vector3(0.5f + Rounding);
        return new(MathF.Floor(place.X), MathF.Floor(place.Y), MathF.Floor(place.Z));
    }

    private static bool Contains(ImageVolume volume, Vector3 voxel) =>
        voxel is { X: >= 0, Y: >= 0, Z: >= 0 } && voxel.X < volume.Width && voxel.Y < volume.Height && voxel.Z < volume.Slices;

    private bool IsMostlyOutside()
    {
        long marked = 0, outside = 0;
        for (int slice = 0; slice < mask.Slices; slice++)
        {
            int[] labels = ReadMask(slice);
            for (int at = 0; at < labels.Length; at++)
            {
                if (labels[at] == 0) continue;
                marked++;
                if (!Contains(image, Locate(mask, slice, at, toImage))) outside++;
            }
        }

        return 2 * outside > marked;
    }

    private int[] ReadMask(int slice)
    {
        var labels = new int[mask.Height * mask.Width];
        mask.ReadLabels(slice, labels);
        return labels;
    }
}
