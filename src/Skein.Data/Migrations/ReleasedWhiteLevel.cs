using System.Numerics;
using Skein.Data.Images;

namespace Skein.Data.Migrations;

/// <summary>Fits the white level of 16-bit PNG files under data rules 2 to 5, which have no black level. Collective.</summary>
internal static class ReleasedWhiteLevel
{
    // Scaled by a white that is this many times too bright, an image has at most 16 shades.
    private const int TooDark = 16;
    private const int FittedImages = 201, PixelsPerOutlier = 1000, FewestPixels = 16;

    /// <summary>
    /// Returns the brightest value, without the few hot pixels or overexposed images that would turn the rest black. Null if no sampled
    /// image has 16 bits.
    /// </summary>
    private static int? FindBrightest(IReadOnlyList<ImageEntry> images, ReadingGroup group)
    {
        List<(int Max, int Usual)> found = ImageShares.Sample<(int, int)>(
            images, FittedImages, group,
            static image => image.ReadDeep() is { } samples ? (samples.Max(), WithoutOutliers(samples)) : null);
        if (found.Count == 0) return null;
        int max = found.Max(static image => image.Max);
        int usual = found.Select(static image => image.Usual).Order().ElementAt(found.Count * 95 / 100);
        return usual > 0 && max > TooDark * usual ? usual : max;
    }

    /// <summary>Returns the shape with the white level that suits the images, and adds a notice if they need one.</summary>
    public static ImageShape Fit(IReadOnlyList<ImageEntry> images, ImageShape shape, List<Notice> notices, ReadingGroup group)
    {
        if (FindBrightest(images, group) is not (> 0 and <= short.MaxValue and var brightest)) return shape;
        int white = (int)BitOperations.RoundUpToPowerOf2((uint)brightest + 1) - 1;
        notices.Add(NoticeCode.PixelValues,
            $"the 16-bit images have usual values up to {brightest}, so {white} counts as white (white_level in model.json)");
        return shape with { WhiteLevel = white };
    }

    private static int WithoutOutliers(ushort[] samples)
    {
        var counts = new int[ushort.MaxValue + 1];
        foreach (ushort sample in samples) counts[sample]++;
        int pixels = samples.Length / 4, value = ushort.MaxValue;
        int outliers = pixels < FewestPixels ? 0 : 3 * (1 + (pixels / PixelsPerOutlier));
        while ((outliers -= counts[value]) >= 0) value--;
        return value;
    }
}
