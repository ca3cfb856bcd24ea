using Skein.Data.Images;
using Skein.Data.Schemas;

namespace Skein.Workloads.Images;

/// <summary>Creates the recipe by which a federation classifies images.</summary>
/// <remarks>
/// Only the coordinator needs pretrained weights. Sites build the architecture by its name, and get all its values in the first round.
/// The defaults were chosen on faint and noisy MNIST digits: plain SGD was still improving after the last round, and augmentation needed
/// AdamW and more steps. A decaying learning rate, server momentum and correcting for the sites' class shares did not help.
/// <para>
/// Sites shift their training images as <c>skein train</c> does, unless the coordinator's <c>--augment</c> says otherwise. Edge devices do
/// not augment. Under differential privacy, the default is two epochs of SGD without augmentation. A pretrained ResNet keeps ImageNet's
/// scaling. <c>--lora</c> is refused, because sites receive the whole model.
/// </para>
/// <para>
/// If the sites together have ten thousand images or more, the <c>cnn</c> does better with <c>--weight-decay 0.01</c>.
/// </para>
/// </remarks>
internal static class ImageFederation
{
    // Pixels have a known range, so a federation scales them by constants and pools no statistics.
    private const double Mean = 0.5, Deviation = 0.25;

    // Sites overfit their few images within a round. Chosen on those digits and on pairs of CIFAR-10's classes. Against a decay of
    // 0.01, it gained 0.006 of AUC with 1,200 images, and lost as much with 10,000.
    private const double CnnDecay = 0.5;

    private static readonly Hyperparameters PlainSgd = new(Epochs: 2, BatchSize: 32, "sgd", 1e-3);
    private static readonly Hyperparameters FromScratch = new(Epochs: 4, BatchSize: 32, "adamw", 2e-3);
    private static readonly Hyperparameters FineTuning = new(Epochs: 1, BatchSize: 32, "adamw", ImageWorkload.FineTuningRate);

    public static ImagePreprocessing ScaleByConstants(ImageShape shape) =>
        new(shape, [.. Enumerable.Repeat(Mean, shape.Channels)], [.. Enumerable.Repeat(Deviation, shape.Channels)]);

    public static bool IsPretrained(string model) =>
        Array.Exists(ResNetWeights.Layouts, layout => ResNetWeights.Prefix + layout.Name == model);

    /// <summary>Returns whether a finding about annotated images bears on a schema that is drafted from them.</summary>
    public static bool ConcernsSchema(Notice notice) =>
        notice.Kind is NoticeCode.AdjustedAnnotations or NoticeCode.PixelValues or NoticeCode.SmallObjects or NoticeCode.SuspectLabels;

    public static FederatedRecipe CreateRecipe(DataSchema schema, ImageShape shape, TaskOptions options)
    {
        ResNetWeights? start = options.Pretrained is { } weights ? ResNetWeights.Open(weights) : null;
        string model = start?.Architecture ?? options.Model ?? ImageModels.Cnn;
        bool isPretrained = IsPretrained(model);
        if (!isPretrained && model is not (ImageModels.Cnn or ImageModels.ResNet))
        {
            throw new ArgumentException(
                $"unknown federated image model '{model}'; choose {ImageModels.Cnn}, {ImageModels.ResNet} or a file of ResNet weights");
        }

        ImagePreprocessing preprocessing =
            isPretrained ? ImagePreprocessing.ForImageNet(shape with { Channels = 3 }) : ScaleByConstants(shape);
        var augmentation = Enum.Parse<ImageAugmentation>(options.Augment ?? "none", ignoreCase: true);
        var images = new PartyImages(schema, preprocessing.Shape, augmentation);
        return new(
            model, static (output, labels) => nn.functional.cross_entropy(output, labels), images.Read,
            _ => ImageWorkload.Describe(preprocessing, schema.ToTarget(), model))
        {
            Defaults = isPretrained ? FineTuning : options.Rules.TrainsFederatedImagesLikePooled ? FromScratch : PlainSgd,
            PrivateDefaults = PlainSgd,
            DefaultsAlone = (_, count, _) => ImageWorkload.DefaultsFor(count, isPretrained),
            SgdRate = isPretrained ? 0.01 : 0.03,
            AdamWDecay = model == ImageModels.Cnn && options.Rules.TrainsFederatedImagesLikePooled ? CnnDecay : null,
            CreateModel = start is null ? null : _ => start.CreateModel(schema.ToTarget().Width),
            LacksWeights = isPretrained && start is null,
        };
    }
}
