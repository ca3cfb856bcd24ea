namespace Skein.Data.Images.Streamed;

/// <summary>The few training images of a streamed set that are decoded before training starts. Every method is collective.</summary>
/// <param name="Shape">The size that they were decoded to, in color.</param>
/// <param name="Images">The intact ones, without their pixels.</param>
internal sealed record StreamedSample(ImageShape Shape, ScannedImage[] Images)
{
    private const int FewestSampled = 64, MaxSampled = 512, ImagesPerSampled = 32;

    /// <summary>Chooses the shape, and decodes evenly spaced images.</summary>
    /// <exception cref="InvalidDataException">An image is bad, and bad images are not to be skipped; or all are bad.</exception>
    public static StreamedSample Decode(ImageShare training, ImageShare test, string name, ImageTask task, List<Notice> notices)
    {
        int count = (int)Math.Clamp(training.Count / ImagesPerSampled, FewestSampled, MaxSampled);
        ImageEntry[] sample = training.Sample(count, task.EncodedBytes);
        ImageShape shape = ImageInput.ChooseShape(sample, test.Sample(FewestSampled, heldBytes: 0), name, task, notices);
        ScannedImage[] intact = Scan(sample, shape, task.SkipBadImages, task.Group);
        if (intact.Length > 0) return new(shape, intact);
        throw new InvalidDataException($"none of {sample.Length} sampled images of {name} can be decoded: convert them to PNG or JPEG");
    }

    public ImagePreprocessing FitPreprocessing(ImageTask task) =>
        ImageInput.Fit(Array.ConvertAll(Images, static image => image.Statistics), Shape, task);

    /// <summary>Compares it with a sample of the scored images. A damaged one among those is reported when it is scored.</summary>
    public void WarnOfNearCopies(ImageShare training, ImageShare scored, ImageTask task, List<Notice> notices)
    {
        ImageEntry[] sample = scored.Sample(Images.Length / 2, heldBytes: 0);
        ScannedImage[] heldOut = Scan(sample, Shape, skipsBad: true, task.Group);

        // Two samples of a large set rarely share a clip, but a clip's frames are usually stored together.
        ImageShare following = FollowingImages.Find(training, scored.ListSampled(sample.Length));
        ScannedImage[] neighbors = Scan(following.Sample(sample.Length, heldBytes: 0), Shape, skipsBad: true, task.Group);
        NearCopies.Warn([.. Images, .. neighbors], heldOut, task.GroupColumn, task.Group, notices);
    }

    private static ScannedImage[] Scan(ImageEntry[] images, ImageShape shape, bool skipsBad, ReadingGroup group)
    {
        ulong[] groups = ImageShares.Map(images, group, at => images[at].Group);
        foreach ((ImageEntry image, ulong hash) in images.Zip(groups)) image.Group = hash;
        ImageStatistics[] statistics = ImageShares.Map(images, group, Measure);
        IEnumerable<ScannedImage> all = images.Zip(statistics, static (image, measured) => new ScannedImage(image, Pixels: null, measured));
        return [.. all.Where(static image => image.Statistics.Channels > 0)];

        ImageStatistics Measure(int at)
        {
            try
            {
                return ScannedImage.Of(images[at], shape, keep: false).Statistics;
            }
            catch (InvalidDataException) when (skipsBad)
            {
                return default;
            }
        }
    }
}
