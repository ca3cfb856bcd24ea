using Skein.Data.Images;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Images;

/// <summary>Creates the workload that learns to classify images, with the models <c>cnn</c> and <c>resnet18</c>.</summary>
internal static class ImageWorkload
{
    /// <summary>The name of the workload, and of the architecture in <c>model.json</c>.</summary>
    public const string Name = "images";

    internal const double FineTuningRate = 3e-4;

    private const int Batch = 48, LargestBatch = 1024, UsualSteps = 1000, FewestEpochs = 8, MaxEpochs = 60, FineTuningSpeedup = 3;

    private static readonly Hyperparameters Unfitted = new(FewestEpochs, Batch, "adamw", 2e-3, WarmupSteps: 20, WeightDecay: 0.05);

    /// <summary>Returns the workload for prepared images, with defaults that suit their number.</summary>
    /// <param name="images">The images.</param>
    /// <param name="augmentation">The random changes to training images.</param>
    public static Workload Create(PreparedImages images, ImageAugmentation augmentation = ImageAugmentation.Shift)
    {
        ArgumentNullException.ThrowIfNull(images);
        return Fit(ImageData.Of(images, augmentation));
    }

    /// <summary>Returns the content of an image classifier's <c>model.json</c>.</summary>
    public static ModelDescription Describe(ImagePreprocessing preprocessing, Target target, string model)
    {
        ArgumentNullException.ThrowIfNull(preprocessing);
        ArgumentNullException.ThrowIfNull(target);
        return new ModelDescription
        {
            Architecture = new(Name, model),
            Task = ModelTasks.Classification,
            Preprocessing = preprocessing.ToJson(),
            Labels = target.Labels,
            Input = new("float32", [preprocessing.Shape.Channels, preprocessing.Shape.Height, preprocessing.Shape.Width]),
        }.WithTarget(target);
    }

    /// <summary>Builds the model of a <c>model.json</c>, with parameters drawn from LibTorch's generator.</summary>
    /// <exception cref="ArgumentException">There is no such model.</exception>
    public static nn.Module<Tensor, Tensor> CreateModel(ModelDescription description)
    {
        ArgumentNullException.ThrowIfNull(description);
        ImageShape shape = ImagePreprocessing.FromJson(description.Preprocessing).Shape;
        return ImageModels.Create(description.Architecture.Model, shape, description.Labels.Count);
    }

    /// <summary>Returns a workload that may start from weights, or from a model whose preprocessing the images must keep.</summary>
    internal static Workload Deferred(Func<ImageData> open, ResNetWeights? start, InitialModel? initial, bool prefersOneDnn = false) =>
        Outline(DeferredWorkload.Unfitted, start, initial).FittedBy(() => Fit(open(), start, initial, prefersOneDnn));

    internal static Hyperparameters DefaultsFor(int images, bool isPretrained)
    {
        int epochs = Math.Clamp(UsualSteps / ((images + Batch - 1) / Batch), FewestEpochs, MaxEpochs);
        return isPretrained
            ? Unfitted with { Epochs = (epochs + FineTuningSpeedup - 1) / FineTuningSpeedup, LearningRate = FineTuningRate }
            : Unfitted with { Epochs = epochs };
    }

    internal static Workload Fit(ImageData images, ResNetWeights? start = null, InitialModel? initial = null, bool prefersOneDnn = false)
    {
        (ImagePreprocessing preprocessing, Target target) = (images.Preprocessing, images.Target);
        ImageShape shape = preprocessing.Shape;
        int epochs = DefaultsFor(images.Training.Count, isPretrained: start is not null).Epochs;
        if (start is not null && !preprocessing.MatchesImageNet)
        {
            throw new ArgumentException($"pretrained weights need images that were prepared with {nameof(ImageTask.MatchesImageNet)}");
        }

        int classes = target.Labels.Count;
        Workload workload = Outline(CreateNetwork, start, initial);
        Hyperparameters defaults = workload.Defaults;
        int heldOut = images.Validation.Count + (images.Test?.Count ?? 0);
        var footprint = new ImageFootprint(shape, images.Training.Count, heldOut)
        {
            IsDivided = images.IsDivided,
            Streamed = images.Streamed,
            CacheBytes = images.CacheBytes,
        };
        workload = workload with
        {
            Defaults = defaults with { Epochs = epochs },
            Size = new(images.Training.Count),
            Recipes = ListRecipes,
            IsConvolutional = true,
            SampleShape = [shape.Channels, shape.Height, shape.Width],
            DescribeModel = model => Describe(preprocessing, target, start?.Architecture ?? model),
            EstimateHostMemory = use => footprint.Estimate(ImageModels.SizeOf(start?.Architecture ?? use.Model, shape, classes), use),
        };
        return workload.WithData(images.Describe(), _ => new(images.Training, images.Test ?? images.Validation)
        {
            Validation = new(images.Validation) { Patience = 3 + (epochs / 3), KeepBest = true },
            HasValidationFiles = images.HasValidationFiles,
            HeldOut = images.DrawnGroups is { } groups ? HeldOutRows.Of(new() { GroupColumn = groups }, hasTestData: false) : null,
            CrossFitsDividedRows = images.Streamed is not null,
            Audit = images.Audit,
            Target = target,
        });

        nn.Module<Tensor, Tensor> CreateNetwork(string model)
        {
            nn.Module<Tensor, Tensor> network = start?.CreateModel(classes) ?? ImageModels.Create(model, shape, classes);
            return prefersOneDnn ? OneDnnMatmul.Prefer(network) : network;
        }

        ModelRecipes ListRecipes(string model, JobSize size)
        {
            int count = (int)size.Samples;
            Hyperparameters settings = defaults with { Epochs = DefaultsFor(count, isPretrained: start is not null).Epochs };
            var classic = new Recipe(settings, Hyperparameters.CosineDecay) { ContinuesModel = initial?.HasAllOutputs(classes) == true };
            bool isCnn = model == ImageModels.Cnn;
            // The ResNets have batch norm.
            var unsplit = isCnn ? null : ImageModels.SizeOf(start?.Architecture ?? model, shape, classes);
            return new(classic, isCnn ? CnnRecipe.Choose(count, shape, classes) : null)
            {
                SplitsExactly = isCnn,
                Growth = ImageBatchGrowth.Limit(LargestBatch, shape, unsplit),
            };
        }
    }

    private static Workload Outline(Func<string, nn.Module<Tensor, Tensor>> create, ResNetWeights? start, InitialModel? initial) => new()
    {
        Name = Name,
        Description = "classifies images",
        Models = initial?.Description.Architecture.Model is { } kept ? [new(kept, _ => initial.Start(create(kept), CreateModel))]
            : start is not null ? [new(start.Path, _ => create(start.Path))]
            : [new(ImageModels.Cnn, _ => create(ImageModels.Cnn)), new(ImageModels.ResNet, _ => create(ImageModels.ResNet))],
        Defaults = start is null && initial?.Description.Architecture.Model is null or ImageModels.Cnn or ImageModels.ResNet
            ? Unfitted
            : Unfitted with { LearningRate = FineTuningRate },
        LearningRateSchedule = Hyperparameters.CosineDecay,
    };
}
