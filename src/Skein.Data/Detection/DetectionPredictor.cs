using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Clips;
using Skein.Data.Images.Volumes;
using Skein.Data.Prediction;

namespace Skein.Data.Detection;

/// <summary>Applies a detector to images or clips: writes its boxes, or compares them with annotations.</summary>
/// <param name="spec">The detector's input and classes.</param>
/// <param name="detect">Runs the detector.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
internal sealed class DetectionPredictor(DetectorSpec spec, DetectBatch detect, IDisposable? model = null)
    : TaskPredictor("detection", model, "--threshold", "--max-boxes", "--fps")
{
    private const int ChunkBytes = 1 << 20, MaxChunkImages = 16, FewObjects = 10, MaxNames = 3;

    private static readonly ColumnSpec PathColumn = new("path", ColumnKind.Text);

    private readonly BoxFinder finder = new(spec.Input.Shape, detect);

    /// <summary>The default of <see cref="PredictionOptions.MaxBoxes"/>; null keeps every box above the threshold.</summary>
    public int? MaxBoxes { get; init; }

    /// <summary>Whether each process scores the images that it owns, which are then in the order of their owners.</summary>
    public bool ScoresOwnedImages { get; set; }

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    private ImageShape Shape => spec.Input.Shape;

    private int ChunkImages => Math.Clamp(ChunkBytes / Shape.Length, 1, MaxChunkImages);

    /// <summary>Returns the pixels of images, [n, height, width, 3], in batches that suit the model.</summary>
    public IEnumerable<(byte[] Pixels, ImageShape Shape)> Decode(IEnumerable<AnnotatedImage> images) =>
        Chunks(images).SelectMany(finder.Decode).Select(static batch => (batch.Pixels, batch.Shape));

    /// <summary>Returns the boxes that <see cref="Score"/> counts in each image. Collective.</summary>
    public Box[][] FindAll(AnnotatedImage[] images, PredictionOptions options, ReadingGroup? peers = null)
    {
        // Scoring has a low threshold, above which a poor model finds a box in every cell.
        int max = LimitOf(options, BoxSelection.ChooseLimit(images));
        peers ??= ReadingGroup.Alone;
        // Undivided images are dealt in whole chunks, so that each is in the same batch on any number of processes.
        IEnumerable<AnnotatedImage> share = ScoresOwnedImages
            ? images.Where(image => image.Entry.Owner == peers.Rank)
            : peers.ShareOf([.. Chunks(images)]).SelectMany(static chunk => chunk);
        // A threshold that was chosen for predictions would cut off the precision-recall curve.
        float? min = options.Threshold ?? (spec.Threshold is null ? null : BoxSelection.Threshold);
        IEnumerable<Box[][]> chunks = Run(share, options, chunk => finder.FindInImages(chunk, min, max));
        return Merge(peers.Together(() => chunks.SelectMany(static boxes => boxes).ToArray()), peers);
    }

    /// <summary>Returns a warning if some classes have few scored objects; otherwise null.</summary>
    public static Notice? WarnOfScarceClasses(IReadOnlyList<string> labels, IEnumerable<(string Label, long Objects)> scored)
    {
        string[] scarce = [.. labels.Except(from one in scored where one.Objects >= FewObjects select one.Label)];
        if (scarce is []) return null;
        return new(NoticeCode.FewHeldOut, $"fewer than {FewObjects} boxes of {Some(scarce)} are scored, too few to rely on: add images");
    }

    /// <summary>Measures the model and any baseline.</summary>
    /// <param name="images">Without any object, the metrics are NaN.</param>
    /// <param name="options">The threshold, the limit and the number of threads.</param>
    /// <param name="withCharts">Whether to add the report's charts.</param>
    /// <param name="peers">The processes that divide the images; null for this one alone.</param>
    /// <param name="groups">The group of each image, for the intervals; null if the images are independent.</param>
    public TaskScore Score(
        AnnotatedImage[] images, PredictionOptions options, bool withCharts = false, ReadingGroup? peers = null, int[]? groups = null)
    {
        Box[][] found = FindAll(images, options, peers);
        AveragePrecision own = new(options.MaxBoxes), baseline = new(options.MaxBoxes);
        // One group says nothing about the next, but its images still give a lower bound of the uncertainty.
        if (groups?.Distinct().Count() == 1) groups = null;
        foreach ((int at, AnnotatedImage image) in images.Index())
        {
            own.Add(image.Boxes, found[at], groups?[at]);
            baseline.Add(image.Boxes, spec.Baseline, groups?[at]);
        }

        string[] unknown = [.. own.ByClass.Select(static one => one.Label).Except(spec.Labels)];
        Notice?[] warnings =
        [
            unknown.Length == 0 ? null : new(
                NoticeCode.UnknownLabels, $"the model was not trained on {Some(unknown)}, whose boxes all count as missed"),
            WarnOfScarceClasses(spec.Labels, own.ByClass.Select(static one => (one.Label, (long)one.Objects))),
        ];
        return new(images.Length, own.Metrics())
        {
            Unit = "images",
            Baseline = spec.Baseline is [] ? null : "the usual boxes in every image",
            BaselineMetrics = spec.Baseline is [] ? null : baseline.Metrics(),
            BoxThreshold = spec.Threshold,
            Intervals = own.Intervals(),
            Comparison = spec.Baseline is [] ? null : own.CompareWith(baseline, images.Length),
            Doubts = [.. warnings.OfType<Notice>()],
            Charts = withCharts ? DetectionCharts.Of(own, images, found, spec) : null,
        };
    }

    protected override PredictionTable Tabulate(string data, PredictionOptions options)
    {
        BoxSelection.LogitOf(options.Threshold);
        ReadingGroup group = options.Group;
        int max = LimitOf(options);
        if (ClipSet.Find(data, options) is { } clips) return TabulateClips(clips, max, options);
        var rows = new BoxRows("image", Shape.Canvas, options);
        IReadOnlyList<ImageEntry> listed = group.Together(() => List(data, options));
        if (!AnnotatedFolder.IsDatasetFile(data)) listed = ArchiveExport.RemoveExtras(listed, data, group, options.Notify);
        ImageEntry[] images = ImageShares.ShareOf(listed, ChunkImages, data, group);
        if (options.Table.SkipBadRows) images = ImageShares.SkipBad(images, needsLabels: false, group, options.Notify);
        foreach (Notice unturned in ScanWarnings.DescribeUnturned(images, Shape, group)) options.Notify(unturned);
        if (DeepRange.CheckNew(images, Shape, data, group) is { } unlike) options.Notify(unlike);
        return new([.. listed.Select(static image => image.File).Distinct()], [PathColumn, .. BoxRows.Columns], Batches())
        {
            Conclude = group.Size > 1 ? rows.Conclude : null,
        };

        IEnumerable<IReadOnlyList<Column>> Batches()
        {
            foreach (AnnotatedImage[] chunk in Run(images, options, Find))
            {
                string[] paths = [.. from image in chunk from box in image.Boxes select image.Entry.Path];
                Column[] boxes = rows.Add([.. chunk.Select(static image => (image.Boxes, image.Size.Height, image.Size.Width))]);
                yield return [Column.FromTexts(PathColumn.Name, paths), .. boxes];
            }

            if (group.Size == 1) rows.Conclude();
        }

        AnnotatedImage[] Find(ImageEntry[] entries)
        {
            AnnotatedImage[] chunk = Array.ConvertAll(entries, static entry => new AnnotatedImage(entry, entry.ReadHeader(), []));
            Box[][] found = finder.FindInImages(chunk, options.Threshold, max);
            return [.. chunk.Zip(found, static (image, boxes) => image with { Boxes = boxes })];
        }
    }

    protected override TaskScore Measure(string data, PredictionOptions options)
    {
        BoxSelection.LogitOf(options.Threshold);
        List<Notice> notices = [];
        (ReadingGroup group, bool skipBad) = (options.Group, options.Table.SkipBadRows);
        if (group.HasLocalData) throw new ArgumentException("a detector cannot be scored with --local-data: give every host all images");
        AnnotatedImage[] images = AnnotatedImages.OpenHeldOut(data, skipBad, notices.Add, group);
        group.CheckSame(data, AnnotatedImage.Describe(images));
        if (skipBad) images = AnnotatedImage.Scan(images, new(Shape, keep: false, skipBad, group), notices);
        ImageEntry[] owned = DeepRange.ListOwned(images.Select(static image => image.Entry), group);
        if (DeepRange.CheckNew(owned, Shape, data, group) is { } unlike) notices.Add(unlike);
        ShapeCheck.Run(images, Shape, notices.Add);
        foreach (Notice notice in notices) options.Notify(notice);
        return images.SelectMany(static image => image.Boxes).Select(static box => box.Label).Intersect(spec.Labels).Any()
            ? Score(images, options, peers: group)
            : throw new InvalidDataException(
                $"{data} has no box of a class that the model knows, such as '{spec.Labels[0]}': name the classes as in the training data");
    }

    private protected override long DrawClip(string data, string output, PredictionOptions options)
    {
        BoxSelection.LogitOf(Checked(options).Threshold);
        int max = LimitOf(options);
        var shapes = new ShapeCheck(Shape.Canvas, "frame");
        long frames = ClipDrawing.Write(data, output, options, Shape, spec.Labels, Mark);
        shapes.Conclude(ReadingGroup.Alone, options.Notify);
        return frames;

        FrameMark[] Mark(byte[] pixels, (int Height, int Width) size)
        {
            lock (shapes) shapes.Add(size);
            Box[] boxes = finder.FindInFrames(pixels, size, options.Threshold, max)[0];
            return [.. boxes.Select(static box => new FrameMark(box.Label, box.Score, new(box.Left, box.Top, box.Right, box.Bottom)))];
        }
    }

    // Training takes a dataset's COCO or YAML file too.
    private static IReadOnlyList<ImageEntry> List(string data, PredictionOptions options) => AnnotatedFolder.IsDatasetFile(data)
        ? [.. AnnotatedImages.Open(data, options.Table.SkipBadRows, options.Notify).Select(static image => image.Entry)
            .DistinctBy(static image => image.Path)]
        : ImageSet.Open(data, groupColumn: null, notify: options.Notify);

    private static string Some(string[] labels) => string.Join(", ", labels.Take(MaxNames).Select(static label => $"'{label}'"))
        + (labels.Length > MaxNames ? $" and {labels.Length - MaxNames} more classes" : "");

    private PredictionTable TabulateClips(ClipSet clips, int max, PredictionOptions options)
    {
        var rows = new BoxRows("frame", Shape.Canvas, options);
        IEnumerable<Column[]> batches = InOrder(clips.ReadBatches(Shape, ChunkImages, Detect), options).Select(ToColumns);
        return new(clips.Files, [.. ClipSet.Columns, .. BoxRows.Columns], batches) { Conclude = Conclude };

        (int, (ClipFrame Frame, Box[] Boxes)[]) Detect(ClipFrame[] frames, byte[] pixels)
        {
            Box[][] found = finder.FindInFrames(pixels, frames[0].Format.Size, options.Threshold, max);
            return (frames.Length, [.. frames.Zip(found)]);
        }

        Column[] ToColumns((ClipFrame Frame, Box[] Boxes)[] batch)
        {
            ClipFrame[] frames = [.. from one in batch from box in one.Boxes select one.Frame];
            Column[] boxes = rows.Add([.. batch.Select(static one => (one.Boxes, one.Frame.Format.Height, one.Frame.Format.Width))]);
            return [.. ClipSet.Describe(frames), .. boxes];
        }

        void Conclude()
        {
            clips.Conclude();
            rows.Conclude();
        }
    }

    private int LimitOf(PredictionOptions options, int usual = int.MaxValue) => BoxSelection.LimitOf(options.MaxBoxes ?? MaxBoxes ?? usual);

    private Box[][] Merge(Box[][] own, ReadingGroup peers)
    {
        var ids = spec.Labels.Index().ToDictionary(static label => label.Item, static label => label.Index);
        Box[] all = Array.ConvertAll(
            peers.Concat([.. from image in own from b in image select (Id: ids[b.Label], b.Left, b.Top, b.Right, b.Bottom, b.Score)]),
            b => new Box(spec.Labels[b.Id], b.Left, b.Top, b.Right, b.Bottom, b.Score));
        int end = 0;
        return Array.ConvertAll(peers.Concat(Array.ConvertAll(own, static image => image.Length)), count => all[end..(end += count)]);
    }

    private IEnumerable<T[]> Chunks<T>(IEnumerable<T> images) => images.Chunk(ChunkImages);

    private IEnumerable<TResult> Run<T, TResult>(IEnumerable<T> images, PredictionOptions options, Func<T[], TResult> work) =>
        InOrder(Chunks(images).Select(chunk => (Func<(int, TResult)>)(() => (chunk.Length, work(chunk)))), options);
}
