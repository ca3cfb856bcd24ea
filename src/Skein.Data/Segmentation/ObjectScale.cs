using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Data.Images;
using Skein.Preprocessing.Images;
using static Skein.Data.Images.ImageInput;

namespace Skein.Data.Segmentation;

/// <summary>
/// Chooses a segmenter's resolution by the thickness of its objects. Large objects are learned from whole, small images. Thin ones, such as
/// cracks, need many pixels but little context, so they are learned from patches.
/// </summary>
/// <param name="images">Scanned training images.</param>
/// <param name="thinnest">The usual thickness of an image's thinnest class, as a fraction of its longer side.</param>
/// <param name="thickest">The same for its thickest class.</param>
internal sealed class ObjectScale(MaskedImage[] images, double thinnest, double thickest)
{
    private const int MeasuredImages = 16, UsualSide = 128, LargestSide = 512, WantedThickness = 16, MinThickness = 2;
    private const int SmallestPatch = 96, PatchPerThickness = 8;

    /// <summary>Whether most images have several slices.</summary>
    public bool AreVolumes => Median(images.Select(static image => (double)image.Facts.Slices)) > 1;

    private bool KeepsScale => images[0].Grid.KeepsScale;

    /// <summary>The slices' sizes in millimeters; empty unless they are to be kept, and most images have one.</summary>
    private Vector2[] Extents
    {
        get
        {
            Vector2[] known = [.. images.Select(static image => image.Facts.Outline.Extent).Where(static extent => extent != default)];
            return KeepsScale && 2 * known.Length > images.Length ? known : [];
        }
    }

    /// <summary>Measures some of the images that have objects. Collective.</summary>
    public static ObjectScale Measure(MaskedImage[] images, MaskClasses classes, ReadingGroup group)
    {
        MaskedImage[] marked = Array.FindAll(images, static image => image.Facts.MaskValues > 1);
        MaskedImage[] sample = [.. marked.Chunk(1 + (marked.Length / MeasuredImages)).Select(static chunk => chunk[0])];
        var found = ImageShares.Map(
            MaskedImages.ListEntries(sample), group, at => CaseReader.Read(sample[at], reader => MeasureThickness(reader, classes)));
        found = [.. found.Where(static one => one.Min > 0).DefaultIfEmpty((1, 1))];
        return new(images, Median(found.Select(static one => one.Min)), Median(found.Select(static one => one.Greatest)));
    }

    /// <summary>Returns a shape with the size of the network's input, whose longer side may be requested.</summary>
    public ImageShape Resize(ImageShape shape, int? requested, List<Notice> notices)
    {
        (int Height, int Width)[] sizes = Array.ConvertAll(images, static image => image.Facts.Size);
        double aspect = Extents is [_, ..] extents
            ? Median(extents.Select(static extent => (double)extent.X / extent.Y))
            : Median(sizes.Select(static size => (double)size.Width / size.Height));
        double original = Median(sizes.Select(static size => (double)Math.Max(size.Height, size.Width)));
        int side = SegmenterSpec.RoundSide(requested ?? Math.Min(original, Math.Clamp(WantedThickness / thinnest, UsualSide, LargestSide)));
        int height = CoverSide(side * Math.Min(1, 1 / aspect));
        int width = CoverSide(side * Math.Min(1, aspect));
        if (thinnest * side < MinThickness && side + SegmenterSpec.SideStep <= original)
        {
            notices.Add(NoticeCode.SmallObjects,
                $"usual objects are only {thinnest * side:0.#} pixels thick at that size, so many will be missed: raise --image-size");
        }

        return shape with { Height = height, Width = width };
    }

    /// <summary>Returns the millimeters of a pixel at which the usual slice fills an input; null for photos.</summary>
    public double? ChooseSpacing(ImageShape input)
    {
        if (Extents is not [_, ..] extents) return null;
        double usual = Median(extents.Select(static extent => (double)Math.Max(extent.X, extent.Y)));
        double spacing = usual / Math.Max(input.Height, input.Width);
        // Two digits disclose no value of a single scan, and stay within the grid's tolerance.
        return double.Parse(spacing.ToString("G2", CultureInfo.InvariantCulture), CultureInfo.InvariantCulture);
    }

    /// <summary>Returns the side of the patches to train on, which may exceed the input's.</summary>
    public int ChoosePatch(ImageShape input)
    {
        int side = Math.Max(input.Height, input.Width);
        if (side <= UsualSide) return side;
        // In a scan, a small structure is known by its place in the body.
        int min = Math.Max(SmallestPatch, AreVolumes ? side / 2 : 0);
        return SegmenterSpec.RoundSide(Math.Max(min, PatchPerThickness * thickest * side));
    }

    /// <summary>Returns the least and the greatest thickness of a mask's classes, as fractions of its longer side; 0 without any.</summary>
    /// <remarks>A class's thickness is the mean length of its horizontal and vertical runs.</remarks>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static (double Min, double Greatest) MeasureThickness(CaseReader reader, MaskClasses classes)
    {
        byte[] mask = reader.ReadClasses(classes);
        (int height, int width) = reader.Outline.Size;
        var pixels = new long[byte.MaxValue + 1];
        var runs = new long[pixels.Length];
        for (int at = width; at < mask.Length; at++)
        {
            int background = mask.AsSpan(at).IndexOfAnyExcept((byte)0);
            if (background < 0) break;
            at += background;
            pixels[mask[at]]++;
            if (mask[at] != mask[at - 1]) runs[mask[at]]++;
            if (mask[at] != mask[at - width]) runs[mask[at]]++;
        }

        double side = Math.Max(height, width);
        IEnumerable<int> present = Enumerable.Range(1, classes.Count - 1).Where(label => runs[label] > 0);
        double[] thickness = [.. present.Select(label => 2 * pixels[label] / side / runs[label]).DefaultIfEmpty()];
        return (thickness.Min(), thickness.Max());
    }

    // The usual slice should need only one tile.
    private int CoverSide(double pixels)
    {
        int nearest = SegmenterSpec.RoundSide(pixels);
        return KeepsScale && pixels > (1 + SliceGrid.Tolerance) * nearest ? nearest + SegmenterSpec.SideStep : nearest;
    }
}
