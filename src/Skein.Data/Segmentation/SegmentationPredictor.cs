using Skein.Collectives.Files;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Data.Segmentation;

/// <summary>Applies a segmenter to photos and volumes: writes its masks, or compares them with the true ones at their own size.</summary>
/// <param name="spec">The segmenter's input and classes.</param>
/// <param name="run">Maps n slices of <see cref="SegmenterSpec.Stack"/> to logits [n, classes, height, width]. Must be thread-safe.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
internal sealed class SegmentationPredictor(SegmenterSpec spec, Func<byte[], float[]> run, IDisposable? model = null)
    : TaskPredictor("segmentation", model)
{
    private const int ChunkPixels = 1 << 16, MostChunkSlices = 16;

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    internal override bool WritesFiles => true;

    private ImageShape Shape => spec.Input.Shape;

    /// <summary>Returns the network's input for a volume, in batches that do not depend on the other volumes.</summary>
    public IEnumerable<byte[]> Decode(ImageVolume volume)
    {
        byte[] slices = spec.Decode(volume);
        int length = spec.Stack.Length;
        int batchSize = Math.Clamp(ChunkPixels / (Shape.Height * Shape.Width), 1, MostChunkSlices);
        foreach (int[] chunk in Enumerable.Range(0, volume.Slices).Chunk(batchSize))
        {
            var batch = new byte[chunk.Length * length];
            for (int i = 0; i < chunk.Length; i++)
            {
                SliceStack.Write(slices, Shape.Length, chunk[i], spec.Neighbors, batch.AsSpan(i * length));
            }

            yield return batch;
        }
    }

    /// <summary>Returns the class of each pixel of a volume, at its own size: [slices, height, width].</summary>
    public byte[] Segment(ImageVolume volume)
    {
        int area = volume.Height * volume.Width;
        var classes = new byte[checked(volume.Slices * area)];
        int slice = 0;
        foreach (byte[] batch in Decode(volume))
        {
            float[] logits = run(batch);
            int length = logits.Length / (batch.Length / spec.Stack.Length);
            for (int start = 0; start < logits.Length; start += length)
            {
                Span<byte> mask = classes.AsSpan(slice++ * area, area);
                MaskResize.ToClasses(logits.AsSpan(start, length), (Shape.Height, Shape.Width), mask, (volume.Height, volume.Width));
            }
        }

        return classes;
    }

    /// <summary>Returns the result of each image. The ranks of the options divide the work, and all get every result.</summary>
    public MaskOverlap[] Compare(MaskedImage[] images, PredictionOptions options)
    {
        ReadingGroup group = options.Group;
        MaskedImage[] share = SlicePlanes.Assign(group.ShareOf(images), spec.Plane);
        double[] local = group.Together(() => RunEach(share, options, CompareOne).SelectMany(static sums => sums).ToArray());
        double[] all = group.Concat(local);
        MaskOverlap[] results = Array.ConvertAll(images, _ => new MaskOverlap(spec.Classes.Labels));
        foreach ((int at, MaskOverlap result) in results.Index()) result.Add(all.AsSpan(at * result.Sums.Length));
        return results;

        double[] CompareOne(MaskedImage image)
        {
            (ImageVolume volume, byte[] truth) = image.Open(spec.Classes);
            var overlap = new MaskOverlap(spec.Classes.Labels);
            overlap.Add(truth, Segment(volume));
            return overlap.Sums;
        }
    }

    /// <summary>Sums the results of <see cref="Compare"/>.</summary>
    /// <param name="results">The result of each image.</param>
    /// <param name="keys">The images' groups, and which of them training has seen; null if all are independent and new.</param>
    public TaskScore Summarize(MaskOverlap[] results, RowKeys? keys = null)
    {
        string unit = spec.Neighbors > 0 ? "volumes" : "images";
        MaskOverlap[] groups = [.. results.Index().GroupBy(one => keys?.Units?[one.Index] ?? 0, static one => one.Item).Select(Sum)];
        // One group says nothing about the next, but its images still give a lower bound of the uncertainty.
        TaskScore score = Sum(results).ToScore(unit, groups.Length > 1 ? groups : results);
        if (keys?.Seen is { } seen) score.UnseenMetrics = Sum(results.Where((_, at) => !seen[at])).ToScore(unit).Metrics;
        return score;

        MaskOverlap Sum(IEnumerable<MaskOverlap> parts) => MaskOverlap.Sum(spec.Classes.Labels, parts);
    }

    protected override PredictionTable Tabulate(string data, PredictionOptions options) =>
        throw new ArgumentException($"a segmenter gives masks, not rows: call {nameof(Predict)} with a folder");

    private protected override long CreateFiles(string data, string folder, PredictionOptions options)
    {
        ReadingGroup group = Checked(options).Group;
        MaskFolder input = group.Together(() => new MaskFolder(data));
        // A name alone does not make a mask, as photos of face masks show.
        ImageEntry[] listed = [.. MaskedImages.ListEntries(input.Images), .. DicomSeries.Join(input.UnpairedMasks)];
        var writer = new MaskWriter(input, LocalPath.Checked(folder, "a segmenter's --output"));
        // No rank may write before all have looked at the folder.
        group.Together(() => writer.Check(listed));
        ImageEntry[] share = ImageShares.ShareOf(listed, chunk: 1, data, group);
        if (options.Table.SkipBadRows) share = ImageShares.SkipBad(share, needsLabels: false, group, options.Notify);
        if (DeepRange.CompareShare(share, Shape, data, group) is { } unlike) options.Notify(unlike);
        if (group.Together(() => SlicePlanes.Compare(listed, spec.Plane)) is { } turned) options.Notify(turned);
        long written = group.Together(() => RunEach(share, options, WriteOne).Sum());
        return group.Total(written);

        long WriteOne(ImageEntry image)
        {
            ImageVolume volume = image.OpenVolume().Reslice(spec.Plane);
            return writer.Write(image, volume, spec.Classes.Decode(Segment(volume)));
        }
    }

    protected override TaskScore Measure(string data, PredictionOptions options)
    {
        ReadingGroup group = options.Group;
        if (group.HasLocalData) throw new ArgumentException("a segmenter cannot be scored with --local-data: give every host all images");
        List<Notice> notices = [];
        bool skipBad = options.Table.SkipBadRows;
        MaskedImage[] images = group.Together(() => MaskedImages.ListScored(data, skipBad, notices.Add));
        group.Together(() => DatasetJson.CheckNames(data, spec.Classes));
        ImageEntry[] entries = ImageShares.Assign(MaskedImages.ListEntries(images), data, group);
        if (skipBad) images = MaskScan.Run(images, Shape, new() { Group = group, SkipBadImages = true }, notices).Images;
        if (DeepRange.Compare(entries, Shape, data, group) is { } unlike) notices.Add(unlike);
        if (group.Together(() => SlicePlanes.Compare(entries, spec.Plane)) is { } turned) notices.Add(turned);
        foreach (Notice notice in notices) options.Notify(notice);
        if (images is []) throw new InvalidDataException($"{data} has only bad images or masks");
        return Summarize(Compare(images, options));
    }

    private static IEnumerable<TResult> RunEach<T, TResult>(T[] images, PredictionOptions options, Func<T, TResult> work) =>
        InOrder(images.Select(image => (Func<(int, TResult)>)(() => (1, work(image)))), options);
}
