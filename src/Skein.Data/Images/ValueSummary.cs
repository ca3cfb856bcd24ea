using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images;

/// <summary>Where the values of one image or volume lie.</summary>
/// <param name="Scale">Their meaning.</param>
/// <param name="Low">The lowest value, without a few outliers.</param>
/// <param name="Upper">The value that a third of them exceed.</param>
/// <param name="High">The highest value, without a few outliers.</param>
/// <param name="Maximum">The highest value.</param>
internal readonly record struct ValueSummary(ValueScale Scale, float Low, float Upper, float High, float Maximum)
{
    // With this fraction of the range, an image has at most 16 shades.
    private const double Faint = 1.0 / 16;

    // In Hounsfield units: a scanner's padding, the lung, dense bone, and the usual offset that makes them unsigned.
    private const int Padding = -3100, Lung = -800, Bone = 800, Offset = 1024;

    /// <summary>Returns null for an 8-bit image.</summary>
    /// <exception cref="InvalidDataException">The image cannot be decoded.</exception>
    public static ValueSummary? OfDeep(ImageEntry image)
    {
        var size = VolumeSize.Measure(image);
        return VolumeBudget.Shared.Run(size.Bytes, () => OfDeep(new(size, image), image.OpenVolume));
    }

    /// <inheritdoc cref="OfDeep(ImageEntry)"/>
    public static ValueSummary? OfDeep(VolumeCache cache, Func<ImageVolume> open)
    {
        ValueSummary found = cache.Get("values", () => open() is { Scale: not ValueScale.Shades } deep ? Of(deep) : default);
        return found.Scale == ValueScale.Shades ? null : found;
    }

    /// <exception cref="InvalidDataException">The image cannot be decoded.</exception>
    public static ValueSummary Of(ImageEntry image) =>
        VolumeBudget.Shared.Run(VolumeSize.Measure(image).Bytes, () => Of(image.OpenVolume()));

    public static ValueSummary Of(ImageVolume volume)
    {
        PercentileSearch found = volume.FindPercentiles(PixelRange.OwnPercentiles.Low, 200.0 / 3, PixelRange.OwnPercentiles.High);
        bool hasAir = volume.Scale == ValueScale.Unknown && found[0] is >= Padding and <= Lung;
        return new(hasAir ? ValueScale.Hounsfield : volume.Scale, found[0], found[1], found[2], Math.Max(found[2], found.Maximum));
    }

    /// <summary>Says what a model's fixed range, or its lack of one, does to the values; null if it suits them.</summary>
    /// <remarks>A window for soft tissue clips air and bone on purpose, so values outside the range prove nothing.</remarks>
    public string? FindProblem(PixelRange? range)
    {
        if (range is null && Scale != ValueScale.Shared) return "scaled by their own percentiles";
        range ??= new(0, ushort.MaxValue);
        double faint = Faint * (range.High - range.Low);
        if (Upper > range.High + faint) return "clipped";
        if (High <= range.Low + faint) return "nearly black";
        bool lacksOffset = Low <= Lung && range is { Low: >= 0, High: >= Offset };
        if (lacksOffset) return "too dark";
        if (HasOffset(range)) return "too bright";
        return High > Low && Maximum - Low <= faint / 2 ? "nearly uniform" : null;
    }

    /// <summary>Returns whether the values lie so far from a range that no choice of a window explains it.</summary>
    public bool HasOtherUnits(PixelRange range)
    {
        double width = range.High - range.Low;
        bool hasOneShade = High > Low && Maximum - Low < width / byte.MaxValue;
        return hasOneShade || Upper > range.High + Math.Max(width, byte.MaxValue) || HasOffset(range);
    }

    private bool HasOffset(PixelRange range) => Low > Lung && Upper >= Bone && range.Low <= Lung;
}
