using System.Runtime.CompilerServices;
using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>A photo or a volume, with its mask.</summary>
/// <param name="Image">The image.</param>
/// <param name="Masks">One file, or one for each file of a DICOM series; empty if it has no mask.</param>
internal sealed record MaskedImage(ImageEntry Image, ImageEntry[] Masks)
{
    /// <summary>The result of <see cref="MaskScan"/>; the default before that.</summary>
    public MaskedFacts Facts { get; init; }

    /// <summary>The plane in which to slice it; by default its own.</summary>
    public SlicePlane Plane { get; init; }

    public ScannedImage Scanned => new(Image, Pixels: null, Facts.Statistics);

    /// <exception cref="InvalidDataException">The image is damaged.</exception>
    public ImageVolume OpenImage() => Image.OpenVolume().Reslice(Plane);

    /// <summary>Reads the image, and the class of each of its pixels: [slices, height, width].</summary>
    /// <exception cref="InvalidDataException">A file is damaged, or the mask has another size or a value without a class.</exception>
    public (ImageVolume Volume, byte[] Classes) Open(MaskClasses classes)
    {
        ImageVolume volume = OpenImage();
        var indices = new byte[checked(volume.Slices * volume.Height * volume.Width)];
        int written = 0;
        foreach ((ImageEntry file, int[] values) in ReadMask(volume))
        {
            classes.Encode(values, indices.AsSpan(written, values.Length), file.Path);
            written += values.Length;
        }

        return (volume, indices);
    }

    /// <summary>Returns the mask's values for each slice in turn, always in the same array.</summary>
    /// <exception cref="InvalidDataException">The mask is damaged, or has another size.</exception>
    public IEnumerable<(ImageEntry File, int[] Values)> ReadMask(ImageVolume volume)
    {
        var values = new int[volume.Height * volume.Width];
        string expected = DescribeSize(volume, volume.Slices / Masks.Length);
        foreach (ImageEntry file in Masks)
        {
            ImageVolume mask = file.OpenMask(volume);
            string size = DescribeSize(mask, mask.Slices);
            if (size != expected)
            {
                throw new InvalidDataException(
                    $"the mask {file.Path} has {size} pixels, but {Image.Path} has {expected}: save it at the size of its image, or pass "
                    + "--skip-bad-rows");
            }

            for (int slice = 0; slice < mask.Slices; slice++)
            {
                mask.ReadLabels(slice, values);
                yield return (file, values);
            }
        }
    }

    /// <summary>Returns the least and the greatest thickness of its classes, as fractions of its longer side; 0 without any.</summary>
    /// <remarks>A class's thickness is the mean length of its horizontal and vertical runs.</remarks>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public (double Least, double Greatest) MeasureThickness(MaskClasses classes)
    {
        (ImageVolume volume, byte[] mask) = Open(classes);
        int width = volume.Width;
        var pixels = new long[byte.MaxValue + 1];
        var runs = new long[pixels.Length];
        for (int at = width; at < mask.Length; at++)
        {
            pixels[mask[at]]++;
            if (mask[at] != mask[at - 1]) runs[mask[at]]++;
            if (mask[at] != mask[at - width]) runs[mask[at]]++;
        }

        double side = Math.Max(volume.Height, width);
        IEnumerable<int> present = Enumerable.Range(1, classes.Count - 1).Where(label => runs[label] > 0);
        double[] thickness = [.. present.Select(label => 2 * pixels[label] / side / runs[label]).DefaultIfEmpty()];
        return (thickness.Min(), thickness.Max());
    }

    private static string DescribeSize(ImageVolume volume, int slices) =>
        $"{volume.Width}×{volume.Height}{(slices > 1 ? $"×{slices}" : "")}";
}
