using Skein.Core.Files;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Prediction;
using Skein.Data.Segmentation.Layouts;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>Applies a segmenter to photos and volumes: writes its masks, or compares them with the true ones at their own size.</summary>
/// <param name="spec">The segmenter's input and classes.</param>
/// <param name="run">Maps n slices of <see cref="SegmenterSpec.Stack"/> to logits [n, classes, height, width]. Must be thread-safe.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
internal sealed class SegmentationPredictor(SegmenterSpec spec, Func<byte[], float[]> run, IDisposable? model = null)
    : TaskPredictor("segmentation", model)
{
    private const int ChunkPixels = 1 << 16, MaxChunkSlices = 16;

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    internal override bool WritesFiles => true;

    private ImageShape Shape => spec.Input.Shape;

    // Batches do not depend on the other volumes.
    private int BatchSize => Math.Clamp(ChunkPixels / (Shape.Height * Shape.Width), 1, MaxChunkSlices);

    /// <summary>Returns the predicted counterpart of <see cref="CaseReader.ReadClasses"/>.</summary>
    public byte[] Segment(CaseReader reader) => Segment(spec.Plan(reader.Outline), reader.Decode(spec));

    /// <summary>Compares one image's predicted and true mask, on the calling thread.</summary>
    public MaskOverlap MeasureOverlap(CaseReader reader)
    {
        var overlap = new MaskOverlap(spec.Classes.Labels);
        overlap.Add(reader.ReadClasses(spec.Classes), Segment(reader));
        return overlap;
    }

    /// <summary>Returns the result of each image. The ranks of the options divide the work, and all get every result.</summary>
    /// <param name="images">Images with masks.</param>
    /// <param name="options">Has the ranks.</param>
    /// <param name="warns">Whether to report flaws of their geometry, as their preparation for training does.</param>
    public MaskOverlap[] Compare(MaskedImage[] images, PredictionOptions options, bool warns = false)
    {
        ReadingGroup group = options.Group;
        double[][] ofImages = RunEach(group.ShareOf(images), options, warns, CompareOne);
        double[] local = [.. ofImages.SelectMany(static sums => sums)];
        double[] all = group.Concat(local);
        MaskOverlap[] results = Array.ConvertAll(images, _ => new MaskOverlap(spec.Classes.Labels));
        foreach ((int at, MaskOverlap result) in results.Index()) result.Add(all.AsSpan(at * result.Sums.Length));
        return results;

        (double[], VolumeOutline) CompareOne(CaseReader reader) => (MeasureOverlap(reader).Sums, reader.Outline);
    }

    /// <summary>Sums the results of <see cref="Compare"/>.</summary>
    /// <param name="results">The result of each image.</param>
    /// <param name="keys">The images' groups, and which of them training has seen; null if all are independent and new.</param>
    public TaskScore Summarize(MaskOverlap[] results, RowKeys? keys = null)
    {
        string unit = spec.Neighbors > 0 ? "volumes" : "images";
        int[] all = [.. Enumerable.Range(0, results.Length)];
        TaskScore score = ScoreImages(all);
        if (keys?.Seen is not { } seen) return score;
        int[] unseen = Array.FindAll(all, at => !seen[at]);
        score.AddUnseen(unseen is [] ? null : ScoreImages(unseen));
        return score;

        TaskScore ScoreImages(int[] images)
        {
            MaskOverlap[] chosen = Array.ConvertAll(images, at => results[at]);
            MaskOverlap[] groups = [.. images.GroupBy(at => keys?.Units?[at] ?? 0, at => results[at]).Select(Sum)];
            // One group says nothing about the next, but its images still give a lower bound of the uncertainty.
            return Sum(chosen).ToScore(unit, groups.Length > 1 ? groups : chosen);
        }

        MaskOverlap Sum(IEnumerable<MaskOverlap> parts) => MaskOverlap.Sum(spec.Classes.Labels, parts);
    }

    protected override PredictionTable Tabulate(string data, PredictionOptions options) =>
        throw new ArgumentException($"a segmenter gives masks, not rows: call {nameof(Predict)} with a folder");

    private protected override long CreateFiles(string data, string folder, PredictionOptions options)
    {
        ReadingGroup group = Checked(options).Group;
        MaskFolder input = group.Together(() => new MaskFolder(data, new(options.Notify) { Model = spec }));
        ImageEntry[] listed = group.Together(input.ListInputs);
        var writer = new MaskWriter(input, LocalPath.Checked(folder, "a segmenter's --output"));
        // No rank may write before all have looked at the folder.
        group.Together(() => writer.Check(listed));
        ImageEntry[] share = ImageShares.ShareOf(listed, chunk: 1, data, group);
        if (options.Table.SkipBadRows) share = ImageShares.SkipBad(share, Check, group, options.Notify);
        if (DeepRange.CheckNew(share, Shape, data, group) is { } unlike) options.Notify(unlike);
        MaskedImage[] images = Array.ConvertAll(share, static image => new MaskedImage(image, []));
        long[] files = RunEach(images, options, warns: true, WriteOne);
        long written = group.Total(files.Sum());
        return written > 0 ? written : throw new InvalidDataException($"{data} has only bad images: omit --skip-bad-rows to see why");

        void Check(ImageEntry image) => CaseReader.Read(new(image, []) { Grid = spec.Grid }, reader => spec.Decode(reader.Volume));

        (long, VolumeOutline) WriteOne(CaseReader reader)
        {
            ImageVolume view = reader.Volume;
            byte[] mask = Segment(spec.Plan(view), spec.Decode(view));
            return (writer.Write(view.Source!, view, mask, spec.Classes), VolumeOutline.Of(view));
        }
    }

    protected override TaskScore Measure(string data, PredictionOptions options)
    {
        ReadingGroup group = options.Group;
        if (group.HasLocalData) throw new ArgumentException("a segmenter cannot be scored with --local-data: give every host all images");
        List<Notice> notices = [];
        bool skipBad = options.Table.SkipBadRows;
        MaskedImage[] images = group.Together(() => MaskedImages.ListScored(data, skipBad, notices.Add, spec));
        ImageEntry[] entries = ImageShares.Assign(MaskedImages.ListEntries(images), data, group);
        images = SlicePlanes.Assign(images, spec.Grid);
        if (skipBad) images = MaskScan.Run(images, Shape, new() { Group = group, SkipBadImages = true }, notices).Images;
        if (DeepRange.CheckNew(DeepRange.ListOwned(entries, group), Shape, data, group) is { } unlike) notices.Add(unlike);
        foreach (Notice notice in notices) options.Notify(notice);
        if (images is []) throw new InvalidDataException($"{data} has only bad images or masks");
        return Summarize(Compare(images, options, warns: true));
    }

    private byte[] Segment(ScanTransform transform, byte[] canvases) => transform.Segment(canvases, spec.Neighbors, BatchSize, run);

    /// <summary>Works on this rank's images. Collective.</summary>
    private T[] RunEach<T>(MaskedImage[] share, PredictionOptions options, bool warns, Func<CaseReader, (T, VolumeOutline)> work)
    {
        (T Result, VolumeOutline View)[] done = options.Group.Together(() => InOrder(share.Select(Defer), options).ToArray());
        if (warns)
        {
            var flaws = share.Zip(done, (image, one) => (image.Image, spec.FindFlaws(one.View)));
            foreach (Notice warning in ScanWarnings.Describe(flaws, options.Group)) options.Notify(warning);
        }

        return Array.ConvertAll(done, static one => one.Result);

        Func<(int, (T, VolumeOutline))> Defer(MaskedImage image) => () => (1, CaseReader.Read(image with { Grid = spec.Grid }, work));
    }
}
