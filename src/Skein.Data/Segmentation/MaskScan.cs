using System.Numerics;
using System.Runtime.InteropServices;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Segmentation;

/// <summary>The findings about one image and its mask; the default for a bad one.</summary>
/// <param name="Outline">Its geometry.</param>
/// <param name="Statistics">Those of its <see cref="MaskScan.Preview"/>.</param>
/// <param name="MaskValues">The number of different values in its mask.</param>
/// <param name="MaskChecksum">A checksum of its mask.</param>
/// <param name="Bytes">Its memory while it is open; 0 for a photo.</param>
internal readonly record struct MaskedFacts(
    VolumeOutline Outline, ImageStatistics Statistics, int MaskValues, uint MaskChecksum, long Bytes)
{
    public int Slices => Outline.Slices;

    public (int Height, int Width) Size => Outline.Size;
}

/// <summary>The result of reading images and their masks once, each on its owner. It holds no pixels.</summary>
/// <param name="Images">The good images, with their <see cref="MaskedImage.Facts"/>.</param>
/// <param name="Pixels">The number of pixels that have each value in their masks.</param>
internal sealed record MaskScan(MaskedImage[] Images, Dictionary<int, long> Pixels)
{
    private const int PreviewSide = 64, PreviewSlices = 4;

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
        int owned = images.Count(image => image.Image.Owner == task.Group.Rank);
        var progress = new ImageProgress(task.Progress, done => $"checking images and masks: {done:N0} of {owned:N0}");
        MaskedFacts[] facts = ImageShares.Map(MaskedImages.ListEntries(images), task.Group, TryInspect);
        MaskedImage[] good = [.. images.Select((image, at) => image with { Facts = facts[at] }).Where(static one => one.Facts.Slices > 0)];
        if (good.Length < images.Length)
        {
            string first = images[Array.FindIndex(facts, static one => one.Slices == 0)].Image.Path;
            notices.Add(UnusedFiles.DescribeBad(images.Length - good.Length, first));
        }

        KeyValuePair<int, long>[] ofRanks = task.Group.Concat(local.ToArray());
        return new(good, Sum(ofRanks));

        MaskedFacts TryInspect(int at)
        {
            try
            {
                return progress.Count(() => CaseReader.Read(images[at], reader => Inspect(reader, input, local)));
            }
            catch (InvalidDataException) when (task.SkipBadImages)
            {
                return default;
            }
        }
    }

    public static MaskScan Join(params MaskScan[] scans) =>
        new([.. scans.SelectMany(static scan => scan.Images)], Sum(scans.SelectMany(static scan => scan.Pixels)));

    /// <summary>Returns the pixels of a <see cref="Preview"/>, under the pixel range of an input.</summary>
    public static byte[] DecodePreview(ImageVolume volume, ImageShape input)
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

    /// <summary>Returns the error for a mask whose values cannot be classes.</summary>
    public static InvalidDataException RefuseValues(ImageEntry mask) => new(
        $"the mask {mask.Path} has too many different values, as JPEG and smoothed edges cause: save masks as PNG with one value or "
        + $"color for each of at most {MaskClasses.Max} classes");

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

    private static MaskedFacts Inspect(CaseReader reader, ImageShape input, Dictionary<int, long> total)
    {
        ImageStatistics statistics = reader.MeasurePreview(input);
        reader.CheckModalities();
        Dictionary<int, long> pixels = [];
        uint checksum = 0;
        foreach ((int value, int length) in reader.Runs)
        {
            CollectionsMarshal.GetValueRefOrAddDefault(pixels, value, out _) += length;
            checksum = BitOperations.Crc32C(checksum, ((ulong)length << 32) | (uint)value);
        }

        var facts = new MaskedFacts(reader.Outline, statistics, pixels.Count, checksum, reader.Bytes);
        lock (total)
        {
            foreach ((int value, long count) in pixels) total[value] = total.GetValueOrDefault(value) + count;
        }

        return facts;
    }
}
