using System.Collections.Concurrent;
using Skein.Data.Images.Cases;

namespace Skein.Data.Images;

/// <summary>Decodes every image of a list once, on the cores of its owner. All ranks get the statistics of all images.</summary>
/// <param name="shape">The size to decode to. Only a shape in color gives the sums of the statistics.</param>
/// <param name="keep">Whether to keep the pixels.</param>
/// <param name="skipBad">Whether to skip images that cannot be decoded or have no label.</param>
/// <param name="group">The ranks.</param>
/// <param name="isDivided">Whether only its owner will use an image. Otherwise the ranks exchange the pixels that they keep.</param>
internal sealed class ImageScan(ImageShape shape, bool keep, bool skipBad, ReadingGroup group, bool isDivided = false)
{
    private const int RoundBytes = 4 << 20;

    /// <summary>The images of an elastic worker's earlier scans, which this one uses and updates; or null.</summary>
    public KeptImages? Earlier { get; init; }

    /// <inheritdoc cref="ImageTask.Progress"/>
    public Action<string>? Progress { get; init; }

    /// <summary>Returns the good images in order, and adds a notice if any were skipped. Collective.</summary>
    /// <exception cref="InvalidDataException">An image is bad, and bad images are not to be skipped.</exception>
    public ScannedImage[] Run(IReadOnlyList<ImageEntry> images, List<Notice> notices)
    {
        var pixels = new byte[]?[images.Count];
        var errors = new ConcurrentDictionary<int, InvalidDataException>();
        int last = int.MaxValue;
        ScannedImage?[]? decoded = Earlier?.Redistribute(images, shape, group);
        int owned = images.Count(image => image.Owner == group.Rank);
        var progress = new ImageProgress(Progress, done => $"checking images: {done:N0} of {owned:N0}");
        ImageStatistics[] all = ImageShares.Map(images, group, at => progress.Count(() => Decode(at)));
        int[] good = [.. Enumerable.Range(0, all.Length).Where(at => all[at].Channels > 0)];
        if (Array.FindIndex(all, static image => image.Channels == 0) is >= 0 and var bad)
        {
            group.Together(() =>
            {
                if (!skipBad && errors.TryGetValue(bad, out InvalidDataException? error)) throw error;
            });
            notices.Add(UnusedFiles.DescribeBad(all.Length - good.Length, images[bad].Path));
        }

        if (keep && !isDivided && group.Size > 1)
        {
            foreach (int[] round in good.Chunk(Math.Max(group.Size, RoundBytes / shape.Length))) Exchange(round);
        }

        ScannedImage[] scanned = Array.ConvertAll(good, at => new ScannedImage(images[at], pixels[at], all[at]));
        foreach ((int at, ScannedImage image) in good.Zip(scanned)) Earlier?.Update(at, image, shape, group);
        return scanned;

        ImageStatistics Decode(int at)
        {
            try
            {
                if (at > last) return default;
                ScannedImage? image = decoded?[at];
                if (image is null || (keep && image.Pixels is null)) image = ScannedImage.Of(images[at], shape, keep);
                if (keep) pixels[at] = image.Pixels;
                return image.Statistics;
            }
            catch (InvalidDataException error)
            {
                errors[at] = error;
                if (!skipBad) last = at;
                return default;
            }
        }

        void Exchange(int[] round)
        {
            using var own = new MemoryStream();
            foreach (int at in round) own.Write(pixels[at]);
            ReadOnlySpan<byte> received = group.ConcatBytes(own.GetBuffer().AsSpan(0, (int)own.Length));
            foreach (int at in round.OrderBy(at => images[at].Owner))
            {
                int length = shape.Height * shape.Width * all[at].Channels;
                pixels[at] ??= received[..length].ToArray();
                received = received[length..];
            }
        }
    }
}
