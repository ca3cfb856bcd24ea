using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Preprocessing;
using Skein.Workloads.Images;

namespace Skein.Export.Models;

/// <summary>Pixels at the model's size: uint8 [batch, height, width, channels].</summary>
/// <param name="description">The model.</param>
/// <param name="input">Replaces its preprocessing, or null.</param>
internal sealed class ImageFormat(ModelDescription description, ImagePreprocessing? input = null) : TensorFormat(description)
{
    private readonly ImagePreprocessing preprocessing = input ?? ImagePreprocessing.FromJson(description.Preprocessing);

    public override IReadOnlyList<string> Names => ["image"];

    private long[] Pixels => [preprocessing.Shape.Height, preprocessing.Shape.Width, preprocessing.Shape.Channels];

    private float[] Mean => [.. preprocessing.Mean.Select(static value => (float)(255 * value))];

    private float[] Scale => [.. preprocessing.Deviation.Select(static value => (float)(1 / (255 * value)))];

    public override Value Preprocess(GraphBuilder graph)
    {
        long height = Pixels[0], width = Pixels[1], channels = Pixels[2];
        Value rows = StandardizeRows(graph);
        Value planes = channels == 1 ? rows.Reshape(0, 1, height, width) : rows.Reshape(0, height, width, channels).Transpose(0, 3, 1, 2);
        return Shape.Length == 3 ? planes : planes.Reshape([0, .. Shape]);
    }

    /// <summary>Declares the input, and returns it standardized: [batch, height, width × channels].</summary>
    public Value StandardizeRows(GraphBuilder graph)
    {
        Value pixels = graph.Input(Names[0], DataType.Uint8, [ModelGraph.BatchAxis, .. Pixels.Cast<object>()]).Cast(DataType.Float);
        long height = Pixels[0], width = Pixels[1], channels = Pixels[2];
        // ONNX Runtime broadcasts slowly along a short last axis, so whole rows are standardized. Transposing first would not help: in an
        // int8 graph it moves the Transpose past the arithmetic.
        return (pixels.Reshape(0, height, width * channels) - AlongRow(Mean)) * AlongRow(Scale);

        Value AlongRow(float[] values) => values is [var only]
            ? pixels.Like(only)
            : graph.Floats([.. Enumerable.Repeat(values, (int)width).SelectMany(static pixel => pixel)]);
    }

    // Verification goes to several times the example's size, which is slow for images.
    public override Tensor Example(Batch synthetic) => synthetic.Features().narrow(0, 0, 2);

    public override Task<List<Batch>> ReadAsync(string data, string? encoding, int limit, CancellationToken cancellationToken)
    {
        IReadOnlyList<ImageEntry> all = ImageTable.IsOne(data)
            ? new ImageTable(new(), Description.ReadTarget().Name).Read(data, preprocessing.Reading, notice: null).Images
            : ImageSet.Open(data);
        all = ArchiveExport.RemoveExtras(all, notify: null);
        TargetReader? labels = ModelGraph.TargetOf(Description) is { IsClassification: true } target
            && all.All(static image => image.Label is not null) ? new(target) : null;
        List<Batch> batches = [];
        foreach (ImageEntry[] images in Spread(all.Count, limit).Select(index => all[(int)index]).Chunk(BatchRows))
        {
            cancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            int length = preprocessing.Shape.Length;
            var pixels = new byte[images.Length * length];
            for (int i = 0; i < images.Length; i++) images[i].Decode(preprocessing.Shape, pixels.AsSpan(i * length, length));
            double[]? truth = labels is null ? null : Array.ConvertAll(images, image => (double)labels.ClassOf(image.Label!));
            batches.Add(ToBatch(Standardize(tensor(pixels, [images.Length, .. Pixels])), truth));
        }

        return Task.FromResult(batches);
    }

    public override Task<List<Batch>> ReadSplitAsync(RunSplit split, int limit, CancellationToken cancellationToken)
    {
        if (split.Workload is not null || split.Run.Data is "") return base.ReadSplitAsync(split, limit, cancellationToken);
        ImageTask settings = ImageClassificationTask.SettingsOf(split.Run);
        settings = settings with { MatchesImageNet = preprocessing.MatchesImageNet, CacheBytes = 0 };
        var images = ImageData.Open(split.Run.Data, settings, ImageAugmentation.None);
        return images.Preprocessing.ToJson().ToJsonString() == preprocessing.ToJson().ToJsonString()
            && images.Target.Labels.SequenceEqual(Description.Labels)
            ? base.ReadSplitAsync(split with { Workload = ImageWorkload.Fit(images) }, limit, cancellationToken)
            : throw new InvalidDataException($"{split.Run.Data} has changed since the training");
    }

    public override Data.Prediction.Predictor? CreatePredictor(OnnxModel model)
    {
        if (ModelGraph.TargetOf(Description) is not { IsClassification: true } target) return null;
        return new ImagePredictor(preprocessing.Shape, target, Predict, model) { Reading = preprocessing.Reading };

        float[] Predict(byte[] pixels)
        {
            var images = new OnnxTensor(pixels, [pixels.Length / preprocessing.Shape.Length, .. Pixels]);
            return ModelGraph.Predict(model, new Dictionary<string, OnnxTensor> { [Names[0]] = images }, target);
        }
    }

    protected override Tensor RandomFeatures(int rows, Generator random) =>
        Standardize((rand([rows, .. Pixels], generator: random) * 256).floor());

    protected override Tensor ToRaw(Tensor features) =>
        ((features.reshape(-1, Pixels[2], Pixels[0], Pixels[1]).permute(0, 2, 3, 1) / tensor(Scale)) + tensor(Mean)).round().to(uint8);

    private Tensor Standardize(Tensor pixels) => ((pixels - tensor(Mean)) * tensor(Scale)).permute(0, 3, 1, 2).reshape([-1, .. Shape]);
}
