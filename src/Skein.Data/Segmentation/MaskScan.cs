using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>The findings about one image and its mask; the default for a bad one.</summary>
/// <param name="Slices">1 for a photo.</param>
/// <param name="Size">The size of a slice.</param>
/// <param name="Statistics">Those of its <see cref="MaskScan.Preview"/>.</param>
/// <param name="MaskValues">The number of different values in its mask.</param>
/// <param name="MaskChecksum">A checksum of its mask.</param>
/// <param name="Plane">The plane of its slices.</param>
internal readonly record struct MaskedFacts(
    int Slices, (int Height, int Width) Size, ImageStatistics Statistics, int MaskValues, uint MaskChecksum, SlicePlane Plane);

/// <summary>The result of reading images and their masks once, each on its owner. It holds no pixels.</summary>
/// <param name="Images">The good images, with their <see cref="MaskedImage.Facts"/>.</param>
/// <param name="Pixels">The number of pixels that have each value in their masks.</param>
internal sealed record MaskScan(MaskedImage[] Images, Dictionary<int, long> Pixels)
{
    private const int PreviewSide = 64, PreviewSlices = 4, MostValues = 256;

    /// <summary>The shape of a few evenly spaced slices, one below the other, that stand for an image in statistics.</summary>
    public static ImageShape Preview { get; } = new(PreviewSlices * PreviewSide, PreviewSide, 3);

    /// <summary>Checks the images. Collective.</summary>
    /// <param name="images">Images with masks.</param>
    /// <param name="input">Has the pixel range.</param>
    /// <param name="task">Has the ranks, and says whether to skip bad images.</param>
    /// <param name="notices">Takes the count of the skipped ones.</param>
    /// <exception cref="InvalidDataException">An image or a mask is bad.</exception>
    public static MaskScan Run(MaskedImage[] images, ImageShape input, ImageTask task, List<Notice> notices)
    {
        Dictionary<int, long> local = [];
        MaskedFacts[] facts = ImageShares.Map(MaskedImages.ListEntries(images), task.Group, TryInspect);
        MaskedImage[] good = [.. images.Select((image, at) => image with { Facts = facts[at] }).Where(static one => one.Facts.Slices > 0)];
        if (good.Length < images.Length)
        {
            string first = images[Array.FindIndex(facts, static one => one.Slices == 0)].Image.Path;
            notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(images.Length - good.Length, "bad image")}, such as {first}");
        }

        KeyValuePair<int, long>[] ofRanks = task.Group.Concat(local.ToArray());
        return new(good, Sum(ofRanks));

        MaskedFacts TryInspect(int at)
        {
            try
            {
                return Inspect(images[at], input, local);
            }
            catch (InvalidDataException) when (task.SkipBadImages)
            {
                return default;
            }
        }
    }

    public static MaskScan Join(params MaskScan[] scans) =>
        new([.. scans.SelectMany(static scan => scan.Images)], Sum(scans.SelectMany(static scan => scan.Pixels)));

    /// <summary>Returns the error for a mask whose values cannot be classes.</summary>
    public static InvalidDataException RefuseValues(ImageEntry mask) => new(
        $"the mask {mask.Path} has too many different values, as JPEG and smoothed edges cause: save masks as PNG with one value or "
        + $"color for each of at most {MaskClasses.Most} classes");

    /// <exception cref="InvalidDataException">The threshold of a model would erase every object of these masks.</exception>
    public void CheckThreshold(MaskClasses classes)
    {
        int brightest = Pixels.Keys.Max();
        bool erasesAll = brightest > 1 && brightest < classes.Threshold;
        if (!erasesAll) return;
        throw new InvalidDataException(
            $"the masks, such as {Images[0].Masks[0].Path}, have no value above {brightest}, but the model reads values below "
            + $"{classes.Threshold} as black: save them with 0 and 255");
    }

    private static Dictionary<int, long> Sum(IEnumerable<KeyValuePair<int, long>> counts) =>
        counts.AggregateBy(static count => count.Key, 0L, static (sum, count) => sum + count.Value).ToDictionary();

    private static MaskedFacts Inspect(MaskedImage image, ImageShape input, Dictionary<int, long> total)
    {
        ImageVolume volume = image.OpenImage();
        ImageStatistics statistics = ScannedImage.Of(image.Image, DecodePreview(volume, input), Preview, keep: false).Statistics;
        Dictionary<int, long> pixels = [];
        uint checksum = 0;
        foreach ((ImageEntry file, int[] values) in image.ReadMask(volume))
        {
            checksum = Count(values, pixels, checksum);
            if (pixels.Count > MostValues) throw RefuseValues(file);
        }

        lock (total)
        {
            foreach ((int value, long count) in pixels) total[value] = total.GetValueOrDefault(value) + count;
        }

        return new(volume.Slices, (volume.Height, volume.Width), statistics, pixels.Count, checksum, volume.Plane);
    }

    private static byte[] DecodePreview(ImageVolume volume, ImageShape input)
    {
        int parts = volume.Slices == 1 ? 1 : PreviewSlices;
        ImageShape shape = input with { Height = Preview.Height / parts, Width = Preview.Width, Channels = Preview.Channels };
        var pixels = new byte[Preview.Length];
        for (int part = 0; part < parts; part++)
        {
            volume.Decode((int)((part + 0.5) * volume.Slices / parts), shape, pixels.AsSpan(part * shape.Length, shape.Length));
        }

        return pixels;
    }

    /// <summary>Adds the runs of equal values to the counts, and returns the updated checksum.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static uint Count(ReadOnlySpan<int> values, Dictionary<int, long> pixels, uint checksum)
    {
        while (!values.IsEmpty && pixels.Count <= MostValues)
        {
            int run = MaskClasses.MeasureRun(values);
            CollectionsMarshal.GetValueRefOrAddDefault(pixels, values[0], out _) += run;
            checksum = BitOperations.Crc32C(checksum, ((ulong)run << 32) | (uint)values[0]);
            values = values[run..];
        }

        return checksum;
    }
}
