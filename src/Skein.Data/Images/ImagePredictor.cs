using Skein.Data.Images.Cases;
using Skein.Data.Images.Clips;
using Skein.Data.Images.Volumes;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>
/// Applies a classifier to the images that <see cref="ImageSet.Open(string)"/> or a table of paths lists. The output's first column
/// is <c>path</c>. For clips, each frame has a row, with <c>frame</c> and <c>seconds</c>. For a table of patients or series,
/// each of them has one.
/// </summary>
/// <param name="shape">The model's input.</param>
/// <param name="target">The model's classes.</param>
/// <param name="predict">
/// Maps pixels [n, height, width, channels] to probabilities [n, classes]. It is called from several threads at once.
/// </param>
/// <param name="model">Disposed with this predictor, or null.</param>
public sealed class ImagePredictor(ImageShape shape, Target target, Func<byte[], float[]> predict, IDisposable? model = null)
    : Predictor(model)
{
    private const int ChunkBytes = 1 << 20, MaxChunkImages = 64;

    /// <inheritdoc/>
    public override Target Target => target;

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    /// <inheritdoc cref="ImagePreprocessing.Reading"/>
    internal TableReading? Reading { get; init; }

    private protected override bool OpensClips => true;

    private int ChunkImages => Math.Clamp(ChunkBytes / shape.Length, 1, MaxChunkImages);

    /// <summary>Classifies one image.</summary>
    /// <param name="encoded">The content of a PNG, JPEG or DICOM file.</param>
    /// <exception cref="InvalidDataException">The image cannot be decoded.</exception>
    public RowPrediction Predict(ReadOnlySpan<byte> encoded)
    {
        var pixels = new byte[shape.Length];
        ImageDecoder.Decode(encoded, shape, pixels);
        return RowPrediction.Of(target, predict(pixels));
    }

    /// <inheritdoc/>
    private protected override PredictionInput Open(string data, PredictionOptions options, bool withTarget)
    {
        ArgumentNullException.ThrowIfNull(options);
        if (options.CopyColumns.Count > 0) throw new ArgumentException("images have no columns to copy; the output has each one's path");
        ReadingGroup group = options.Group;
        if (!withTarget && ClipSet.Find(data, options) is { } clips)
        {
            return new(clips.Files, ClipSet.Columns, clips.ReadBatches(shape, ChunkImages, Classify)) { Conclude = clips.Conclude };
        }

        ImageEntry[] listed = List(data, options, withTarget);
        bool hasCases = group.Total(listed.Count(static image => image.Case is not null)) > 0;
        ImageEntry[] images = hasCases ? ShareCases(listed, data, group) : ImageShares.ShareOf(listed, ChunkImages, data, group);
        if (options.Table.SkipBadRows) images = ImageShares.SkipBad(images, withTarget, group, options.Notify);
        else if (withTarget) group.Together(() => RefuseUnlabeled(images));
        if (DeepRange.CheckNew(images, shape, data, group) is { } unlike) options.Notify(unlike);
        foreach (Notice unturned in ScanWarnings.DescribeUnturned(images, shape, group)) options.Notify(unturned);

        TargetReader? labels = withTarget ? new(target) : null;
        CaseScore? cases = hasCases && withTarget ? new() : null;
        IEnumerable<ImageEntry[]> chunks =
            hasCases ? images.GroupBy(static image => image.Case, static (_, one) => one.ToArray()) : images.Chunk(ChunkImages);
        string[] files = [.. listed.Select(static image => image.File).Distinct()];
        var work = chunks.Select<ImageEntry[], Func<PredictedRows>>(chunk => () => Run(chunk, labels, cases, options.Overlap));
        return new(files, [new("path", ColumnKind.Text)], work)
        {
            EvaluateCases = cases is null ? null : deciding => cases.Finish(deciding, group),
        };
    }

    private protected override long DrawClip(string data, string output, PredictionOptions options)
    {
        if (options.Given.Except(["--fps", "--threshold"]).FirstOrDefault() is { } option)
        {
            throw new ArgumentException($"{option} does not apply to a classifier's drawn clip: remove the option");
        }

        Target deciding = TargetFor(options);
        return ClipDrawing.Write(data, output, options, shape, target.Labels, (pixels, _) =>
        {
            var best = RowPrediction.Of(deciding, predict(pixels));
            return [new FrameMark(best.Label!, best.Value)];
        });
    }

    private static ImageEntry[] ShareCases(ImageEntry[] listed, string data, ReadingGroup group)
    {
        ILookup<string?, ImageEntry> cases = listed.ToLookup(static image => image.Case);
        ImageEntry[] firsts = ImageShares.ShareOf([.. cases.Select(static images => images.First())], chunk: 1, data, group);
        return [.. firsts.SelectMany(first => cases[first.Case])];
    }

    private static void RefuseUnlabeled(ImageEntry[] images)
    {
        if (Array.Find(images, static image => image.Label is null) is { } bare) throw bare.Unlabeled();
    }

    private PredictedRows Classify(ClipFrame[] frames, byte[] pixels) => new(predict(pixels), [], ClipSet.Describe(frames));

    private ImageEntry[] List(string data, PredictionOptions options, bool withTarget)
    {
        TableReading? trained = Reading?.Knowing(target.Name, target.Labels);
        IReadOnlyList<ImageEntry> listed = options.Group.Together(() => ImageTable.IsOne(data)
            ? new ImageTable(options.Table, withTarget ? target.Name : null).Read(data, trained, options.Notify).Images
            : ImageSet.Open(data, groupColumn: null, notify: options.Notify));
        if (withTarget) listed = ImageSplits.ChooseScored(listed, options.Notify);
        return ArchiveExport.RemoveExtras(listed, data, options.Group, options.Notify);
    }

    private PredictedRows Run(ImageEntry[] images, TargetReader? labels, CaseScore? cases, IOverlapCheck? overlap)
    {
        if (overlap is { LeavesOutTrained: true })
        {
            bool[] areTrained = [.. images.Chunk(ChunkImages).Select(Decode).SelectMany(overlap.Add)];
            ImageEntry[] others = [.. images.Where((_, at) => !areTrained[at])];
            return others is [] ? new([], [], []) : Run(others, labels, cases, overlap: null);
        }

        float[] probabilities = [.. images.Chunk(ChunkImages).Select(Decode).SelectMany(PredictChunk)];
        if (labels is null && images[0].Case is { } name)
        {
            return new(CaseScore.Average(probabilities, target.Width), [], [Column.FromTexts("path", [name])]);
        }

        double[] truth = labels is null ? [] : Array.ConvertAll(images, image => (double)labels.ClassOf(image.Label!));
        cases?.Add(images, probabilities, truth);
        return new(probabilities, truth, [Column.FromTexts("path", [.. images.Select(static image => image.Path)])])
        {
            UnknownLabel = UnknownLabel.Find(truth, at => images[at].Label),
        };

        float[] PredictChunk(byte[] pixels)
        {
            overlap?.Add(pixels);
            return predict(pixels);
        }
    }

    private byte[] Decode(ImageEntry[] images)
    {
        var pixels = new byte[images.Length * shape.Length];
        for (int i = 0; i < images.Length; i++) images[i].Decode(shape, pixels.AsSpan(i * shape.Length, shape.Length));
        return pixels;
    }
}
