namespace Skein.Data.Images;

/// <summary>Decodes every image of a list once, on all cores of all processes of a group.</summary>
/// <param name="shape">The size to decode to, in color.</param>
/// <param name="keep">Whether to keep the pixels, which the processes then exchange.</param>
/// <param name="skipBad">Whether to skip images that cannot be decoded or have no label.</param>
/// <param name="group">The processes.</param>
internal sealed class ImageScan(ImageShape shape, bool keep, bool skipBad, ReadingGroup group)
{
    // Short rounds bound the messages, and the time for which one process waits for another.
    private const int RoundBytes = 16 << 20, MostImagesPerProcess = 512;

    /// <summary>Returns the good images in order, and adds a notice if any were skipped.</summary>
    /// <exception cref="InvalidDataException">An image is bad, and bad images are not to be skipped.</exception>
    public ScannedImage[] Run(IReadOnlyList<ImageEntry> images, List<Notice> notices)
    {
        int perProcess = Math.Clamp(keep ? RoundBytes / group.Size / shape.Length : int.MaxValue, 1, MostImagesPerProcess);
        var scanned = new List<ScannedImage>(images.Count);
        ImageEntry? firstBad = null;
        foreach (ImageEntry[] round in images.Chunk(group.Size == 1 ? int.MaxValue : perProcess * group.Size))
        {
            IEnumerable<Decoded?> results = group.Run(() => Decode(group.ShareOf(round))).SelectMany(static share => share);
            foreach ((ImageEntry image, Decoded? result) in round.Zip(results))
            {
                if (result is null) firstBad ??= image;
                else scanned.Add(new(image, result.Pixels, result.Sums, result.IsGray, result.Hash));
            }
        }

        if (firstBad is not null)
        {
            notices.Add(NoticeCode.BadRows, $"skipped {images.Count - scanned.Count} bad image(s), such as {firstBad.Path}");
        }

        return [.. scanned];
    }

    private Decoded?[] Decode(ImageEntry[] images)
    {
        var decoded = new Decoded?[images.Length];
        var errors = new InvalidDataException?[images.Length];
        // A group's heartbeats need the thread pool too.
        var cores = new ParallelOptions { MaxDegreeOfParallelism = group.Size == 1 ? -1 : Environment.ProcessorCount };
        Parallel.For(0, images.Length, cores, (i, loop) =>
        {
            try
            {
                ScannedImage image = ScannedImage.Of(images[i], shape, keep);
                decoded[i] = new(image.Pixels, image.Sums, image.IsGray, image.Hash);
            }
            catch (InvalidDataException error)
            {
                errors[i] = error;
                if (!skipBad) loop.Break();
            }
        });
        return !skipBad && errors.OfType<InvalidDataException>().FirstOrDefault() is { } first ? throw first : decoded;
    }

    private sealed record Decoded(byte[]? Pixels, long[] Sums, bool IsGray, long Hash);
}
