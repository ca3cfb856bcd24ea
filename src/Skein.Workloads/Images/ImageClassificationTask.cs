using Skein.Collectives.Files;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Training.Data;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Images;

/// <summary>Classifies images, from scratch or from a pretrained ResNet.</summary>
internal sealed class ImageClassificationTask : LearningTask
{
    // Pixels have a known range, so a federation scales them by constants and pools no statistics.
    private const double FederatedMean = 0.5, FederatedDeviation = 0.25;

    // Smaller sets cost little on every rank, and each of many ranks would have too few images.
    private const int LargeImages = 2000, LargeBytes = 64 << 20;

    // Below this, listing and decoding a whole set is quick, and allows a stratified split and a search for copies among the pixels.
    private static readonly StreamedSize Streamed = new(ShardBytes: 8 << 20, Files: 20_000, Images: 200);

    private static readonly string[] OfTables = ["--target", "--ignore", .. TableOptions.Flags];

    public override TaskTraits Traits { get; } = new(ImageWorkload.Name, "its images are labeled by their class folders or shards")
    {
        Goals = [ModelTasks.Classification],
        Options =
            [.. TaskOptions.OfTables.Except(["--column"]), "--image-size", "--augment", "--image-column", "--local-data", "--group-column"],
        Partition = "images",
        HasCostlySamples = true,
        PreprocessingKind = ImagePreprocessing.Kind,
        ExportedInput = ExportedInput.Image,
    };

    /// <summary>Returns how a job's images are read and split.</summary>
    public static ImageTask SettingsOf(TaskOptions options) => new()
    {
        TestData = options.TestData,
        ValidationSplit = options.ValidationSplit,
        GroupColumn = options.GroupColumn,
        Group = options.Group,
        Kept = (KeptImages?)options.Kept,
        Size = options.ImageSize,
        MatchesImageNet = options.Pretrained is not null,
        SkipBadImages = options.SkipBadRows,
        Seed = options.Seed,
        PositiveLabel = options.Positive,
        Initial = options.Initial?.Description is { } kept ? (ImagePreprocessing.FromJson(kept.Preprocessing), kept.ReadTarget()) : null,
        Table = TableOf(options),
        Rules = options.Rules,
        NeedsAllImages = options.NeedsAllRows,
        Large = options.Rules.DividesLargeImageSets ? (LargeImages, LargeBytes) : null,
        Streamed = options.Rules.StreamsLargeImageSets ? Streamed : null,
        Workers = options.Workers,
        DividesModel = options.DefersWeights,
        NormalizesBatches = options.Pretrained is not null || options.Model is not (null or ImageModels.Cnn),
        CacheBytes = ImageFootprint.ReadCacheBytes(),
    };

    // A target implies a table, so that validating a job needs no request to its storage.
    public override bool Claims(TaskOptions options) => options.ImageColumn is not null
        || ((options.Target is null || LocalPath.SchemeOf(options.Data) is null) && ImageSet.Holds(options.Data))
        || (options.Column is [] && TableOf(options)?.HasOnlyPaths(options.Data) == true);

    public override Workload Check(TaskOptions options)
    {
        if (TableOf(options) is null && OfTables.Prepend("--image-column").FirstOrDefault(options.Given.Contains) is { } option)
        {
            throw new ArgumentException(option == "--image-column"
                ? "--image-column needs a local table file as DATA, and --target with the column of labels"
                : $"{option} does not apply to {options.Data}: {Traits.Summary}; for labels in a table, pass that table as DATA");
        }

        var augmentation = Enum.Parse<ImageAugmentation>(options.Augment ?? "shift", ignoreCase: true);
        ResNetWeights? start = options is { Initial: null, Pretrained: { } weights } ? ResNetWeights.Open(weights) : null;
        return ImageWorkload.Deferred(() => ImageData.Open(options.Data, SettingsOf(options), augmentation), start, options.Initial);
    }

    public override KeptData CreateKeptData() => new KeptImages();

    // The samples of a federation are plain tensors, so no thumbnail or name of a site's image enters a result.
    public override TaskScore Score(ScoreContext context)
    {
        if (context is not { Purpose: ScorePurpose.Test, Rows: ImageDataset images }) return base.Score(context);
        var mistakes = new WorstMistakes(images);
        TaskScore score = TargetScore.Of(context, mistakes.Add);
        score.Charts = mistakes.Draw(context.Splits.Target!.Labels, context.Peers);
        return score;
    }

    public override IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial)
    {
        if (initial.Description.Architecture.Workload != Name) return null;
        ImageShape shape = ImagePreprocessing.FromJson(initial.Description.Preprocessing).Shape;
        return new Dictionary<string, object?>
        {
            ["--model"] = initial.Description.Architecture.Model,
            ["--image-size"] = Math.Max(shape.Height, shape.Width),
        };
    }

    public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options)
    {
        if (schema.Image is not { } shape || options.Pretrained is not null) return null;
        // ResNet-18 has batch normalization, whose running statistics clients cannot share.
        string model = options.Model ?? ImageModels.Cnn;
        if (model != ImageModels.Cnn) throw new ArgumentException($"unknown federated image model '{model}'; choose cnn");
        var preprocessing = new ImagePreprocessing(
            shape, [.. Enumerable.Repeat(FederatedMean, shape.Channels)], [.. Enumerable.Repeat(FederatedDeviation, shape.Channels)]);
        return new(
            ImageModels.Cnn, static (output, labels) => nn.functional.cross_entropy(output, labels),
            file => Read(schema, preprocessing, file), _ => ImageWorkload.Describe(preprocessing, schema.ToTarget(), ImageModels.Cnn))
        {
            Defaults = new(Epochs: 2, BatchSize: 32, "sgd", 1e-3),
            DefaultsAlone = static (_, images, _) => ImageWorkload.DefaultsFor(images),
            SgdRate = 0.03,
        };
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => ImageWorkload.CreateModel(description);

    public override ImagePredictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module)
    {
        var preprocessing = ImagePreprocessing.FromJson(description.Preprocessing);
        (ImageShape shape, Target target) = (preprocessing.Shape, description.ReadTarget());
        return new ImagePredictor(shape, target, Predict, module) { Reading = preprocessing.Reading };

        float[] Predict(byte[] pixels)
        {
            using var scope = NewDisposeScope();
            Tensor images = tensor(pixels, [pixels.Length / shape.Length, shape.Height, shape.Width, shape.Channels]);
            return ModelScoring.Predict(module, ImageDataset.Standardize(images, preprocessing), target);
        }
    }

    private static ImageTable? TableOf(TaskOptions options)
    {
        string? target = options.Target ?? options.Initial?.Description.ReadTarget().Name;
        if (target is null || !ImageTable.IsOne(options.Data)) return null;
        return new(options.Reading, target, options.ImageColumn)
        {
            Ignored = [.. options.Ignore.SelectMany(static names => names.Split(',').Append(names))],
            Group = options.GroupColumn,
        };
    }

    private static PartySamples Read(DataSchema schema, ImagePreprocessing preprocessing, PartyFile file)
    {
        if (file.SourceColumn is not null)
        {
            throw new InvalidDataException("images have no columns to split by: use --partition iid or dirichlet:ALPHA");
        }

        ImageShape shape = preprocessing.Shape;
        var labels = new TargetReader(schema.ToTarget());
        IReadOnlyList<ImageEntry> images = ImageSet.Of(ImageSet.Open(file.Path, file.Roles?.Group), RowRole.Training, file.Notice);
        if (images.FirstOrDefault(image => image.Label is null || labels.ClassOf(image.Label) < 0) is { } stray)
        {
            throw new InvalidDataException(stray.Label is null
                ? $"{stray.Path} has no label: put each image into a folder that is named after its class"
                : $"{stray.Path} has the class {schema.UnknownLabel(stray.Label)}");
        }

        (long Class, byte[]? Pixels, ImageEntry Entry)[] decoded =
            [.. images.Select(image => ((long)labels.ClassOf(image.Label!), Decode(image), image))];
        var usable = Array.FindAll(decoded, static image => image.Pixels is not null);
        if (usable.Length < images.Count)
        {
            file.Notice.Invoke(NoticeCode.BadRows, $"skipped {Plural.Count(images.Count - usable.Length, "bad image")} of {file.Path}");
        }

        return usable.Length > 0
            ? new([.. usable.Select(static image => (double)image.Class)], (_, samples) => Encode(samples))
            {
                Images = Array.ConvertAll(usable, image => ScannedImage.Identify(image.Entry, image.Pixels!, shape)),
            }
            : throw new InvalidDataException($"{file.Path} has no image that can be decoded");

        byte[]? Decode(ImageEntry image)
        {
            try
            {
                var pixels = new byte[shape.Length];
                image.Decode(shape, pixels);
                return pixels;
            }
            catch (InvalidDataException) when (file.Options.SkipBadRows)
            {
                return null;
            }
        }

        InMemoryDataset Encode(int[] samples)
        {
            Tensor bytes = empty([samples.Length, shape.Height, shape.Width, shape.Channels], uint8);
            for (int i = 0; i < samples.Length; i++)
            {
                using Tensor image = bytes[i];
                usable[samples[i]].Pixels.CopyTo(image.bytes);
            }

            Tensor classes = tensor(Array.ConvertAll(samples, sample => usable[sample].Class));
            return new InMemoryDataset(bytes, classes, batch => ImageDataset.Standardize(batch, preprocessing)) { HasPureTransform = true };
        }
    }
}
