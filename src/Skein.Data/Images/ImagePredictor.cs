using Skein.Data.Csv;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>
/// Applies a classifier to the images that <see cref="ImageSet.Open(string)"/> or a table of paths lists. The output's first column
/// is <c>path</c>. For clips, each frame has a row, with <c>frame</c> and <c>seconds</c>.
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
    private const int ChunkBytes = 1 << 20, MostChunkImages = 64;

    /// <inheritdoc/>
    public override Target Target => target;

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    /// <inheritdoc cref="ImagePreprocessing.Reading"/>
    internal TableReading? Reading { get; init; }

    private protected override bool OpensClips => true;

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
    protected override PredictionInput Open(string data, PredictionOptions options, bool withTarget)
    {
        ArgumentNullException.ThrowIfNull(options);
        if (options.CopyColumns.Count > 0) throw new ArgumentException("images have no columns to copy; the output has each one's path");
        (ReadingGroup group, int chunkImages) = (options.Group, Math.Clamp(ChunkBytes / shape.Length, 1, MostChunkImages));
        if (!withTarget && ClipSet.Find(data, options) is { } clips)
        {
            return new(clips.Files, ClipSet.Columns, clips.ReadBatches(shape, chunkImages, Classify)) { Conclude = clips.Conclude };
        }

        Csv.TableReading? trained = Reading?.Knowing(target.Name, target.Labels);
        IReadOnlyList<ImageEntry> listed = group.Together(() => ImageTable.IsOne(data)
            ? new ImageTable(options.Table, withTarget ? target.Name : null).Read(data, trained, options.Notify).Images
            : ImageSet.Open(data));
        if (withTarget) listed = ImageSplits.ChooseScored(listed, options.Notify);
        ImageEntry[] share = ImageShares.ShareOf(listed, chunkImages, data, group), images = options.Table.SkipBadRows
            ? ImageShares.SkipBad(share, withTarget, group, options.Notify)
            : group.Together(() => Array.Find(share, one => withTarget && one.Label is null) is { } bare ? throw bare.Unlabeled() : share);
        if (DeepRange.CompareShare(images, shape, data, group) is { } unlike) options.Notify(unlike);
        foreach (Notice unturned in ScanWarnings.DescribeUnturned(images, shape, group)) options.Notify(unturned);
        TargetReader? labels = withTarget ? new(target) : null;
        return new(
            [.. listed.Select(static image => image.File).Distinct()], [new("path", ColumnKind.Text)],
            images.Chunk(chunkImages).Select(chunk => (Func<PredictedRows>)(() => Run(chunk, labels))));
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

    private PredictedRows Classify(ClipFrame[] frames, byte[] pixels) => new(predict(pixels), [], ClipSet.Describe(frames));

    private PredictedRows Run(ImageEntry[] images, TargetReader? labels)
    {
        var pixels = new byte[images.Length * shape.Length];
        for (int i = 0; i < images.Length; i++) images[i].Decode(shape, pixels.AsSpan(i * shape.Length, shape.Length));
        return new(
            predict(pixels), labels is null ? [] : [.. images.Select(image => (double)labels.ClassOf(image.Label!))],
            [Column.FromTexts("path", [.. images.Select(static image => image.Path)])]);
    }
}
