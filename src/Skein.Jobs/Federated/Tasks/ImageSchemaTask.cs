using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Federated.Statistics;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Images;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>An image classifier. Pixels have a known range, so they are scaled by constants and no statistics are computed.</summary>
internal sealed class ImageSchemaTask(DataSchema schema, string? model) : SchemaTask(schema)
{
    private const double Mean = 0.5, Deviation = 0.25;

    public override string Name => ImageWorkload.Name;

    // ResNet-18 has batch normalization, whose running statistics clients cannot share.
    public override string Model { get; } = Usage.OneOf("federated image model", model ?? "cnn", ["cnn"]);

    public override Func<Tensor, Tensor, Tensor> Loss => static (output, labels) => nn.functional.cross_entropy(output, labels);

    protected override double SgdRate => 0.03;

    protected override double AdamRate => 1e-3;

    private ImageShape Shape => Schema.Image!.Value;

    public override OwnSamples Read(string path, TableOptions options, string? source = null) => BadInput.Refuse(() =>
    {
        if (source is not null) throw new UsageException("images have no columns to split by: use --partition iid or dirichlet:ALPHA");
        var labels = new TargetReader(Schema.ToTarget());
        IReadOnlyList<ImageEntry> images = ImageSet.Open(path);
        if (images.FirstOrDefault(image => image.Label is null || labels.ClassOf(image.Label) < 0) is { } stray)
        {
            throw new UsageException(stray.Label is null
                ? $"{stray.Path} has no label: put each image into a folder that is named after its class"
                : $"{stray.Path} has the class {UnknownLabel(stray.Label)}");
        }

        (long Class, byte[]? Pixels)[] decoded = [.. images.Select(image => ((long)labels.ClassOf(image.Label!), Decode(image, options)))];
        var usable = Array.FindAll(decoded, static image => image.Pixels is not null);
        if (usable.Length < decoded.Length) Messages.Report($"skipped {decoded.Length - usable.Length} bad image(s) of {path}");
        return usable.Length > 0
            ? new Images([.. usable.Select(static image => image.Class)], [.. usable.Select(static image => image.Pixels!)])
            : throw new UsageException($"{path} has no image that can be decoded");
    });

    public override ModelDescription Describe(PooledStatistics? statistics) => ImageWorkload.Describe(
        new ImagePreprocessing(Shape, [.. Enumerable.Repeat(Mean, Shape.Channels)], [.. Enumerable.Repeat(Deviation, Shape.Channels)]),
        Schema.ToTarget(), Model);

    protected override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => ImageWorkload.CreateModel(description);

    private byte[]? Decode(ImageEntry image, TableOptions options)
    {
        try
        {
            var pixels = new byte[Shape.Length];
            image.Decode(Shape, pixels);
            return pixels;
        }
        catch (InvalidDataException) when (options.SkipBadRows)
        {
            return null;
        }
    }

    private sealed class Images(long[] classes, byte[][] pixels) : OwnSamples
    {
        public override IReadOnlyList<long> Classes => classes;

        public override InMemoryDataset Encode(ModelDescription description, IReadOnlyList<int> samples)
        {
            var preprocessing = ImagePreprocessing.FromJson(description.Preprocessing);
            (int height, int width, int channels) = preprocessing.Shape;
            Tensor bytes = empty([samples.Count, height, width, channels], uint8);
            for (int i = 0; i < samples.Count; i++)
            {
                using Tensor image = bytes[i];
                pixels[samples[i]].CopyTo(image.bytes);
            }

            return new InMemoryDataset(
                bytes, tensor(samples.Select(sample => classes[sample]).ToArray()),
                batch => ImageWorkload.Standardize(batch, preprocessing));
        }
    }
}
