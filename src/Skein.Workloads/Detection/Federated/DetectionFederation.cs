using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Data.Schemas;
using Skein.Data.Tables;
using Skein.Workloads.Images;

namespace Skein.Workloads.Detection.Federated;

/// <summary>Creates the schema and the recipe by which a federation trains a detector.</summary>
/// <remarks>
/// The shared model has no baseline, because that consists of single training boxes.
/// <para>
/// The default strategy is <c>fedavgm</c>, and <c>fedavg</c> under differential privacy. The loss weights all classes equally. A site may
/// lack a class or have only empty images, but a class that the schema lacks is an error. Edge devices cannot join.
/// </para>
/// </remarks>
internal static class DetectionFederation
{
    private const int PrivateEpochs = 2;

    // On validation clips of road traffic, Muon reached about twice the average precision of AdamW, and higher rates did worse.
    private static readonly Hyperparameters FromScratch = new(Epochs: 8, BatchSize: 8, "muon", 4e-3);
    private static readonly Hyperparameters FineTuning = new(Epochs: 2, BatchSize: 8, "adamw", 3e-4);

    /// <exception cref="ArgumentException">An option does not suit a detector.</exception>
    public static FederatedRecipe CreateRecipe(DataSchema schema, ImageShape shape, TaskOptions options)
    {
        DetectionTask.CheckGroupColumn(options.GroupColumn);
        ResNetWeights? start = options.Pretrained is { } weights ? ResNetWeights.Open(weights) : null;
        string model = start?.Architecture ?? options.Model ?? ImageModels.Cnn;
        bool isPretrained = ImageFederation.IsPretrained(model);
        if (!isPretrained && model != ImageModels.Cnn)
        {
            throw new ArgumentException($"--model {model} cannot detect objects: remove the option, or pass a file of ResNet weights");
        }

        var spec = new DetectorSpec(ImagePreprocessing.ForImageNet(shape), schema.Target.Values, Baseline: []);
        // All sites must minimize one loss, so no site's class frequencies weight it.
        var loss = new DetectionLoss(spec, training: []);
        var party = new PartyBoxes(schema, shape, loss, Enum.Parse<ImageAugmentation>(options.Augment ?? "none", ignoreCase: true));
        Hyperparameters defaults = isPretrained ? FineTuning : FromScratch;
        return new(model, ComputeLoss, party.ReadScored, _ => DetectionTask.Describe(spec, new(model)))
        {
            Defaults = defaults,
            PrivateDefaults = defaults with { Epochs = PrivateEpochs, Optimizer = "adamw" },
            DefaultsAlone = static (agreed, images, _) => ChooseAlone(DetectorArchitecture.Read(agreed), images),
            SgdRate = 0.01,
            AdamWDecay = 0.2,
            MaxGradientNorm = 10,
            // As in skein train. On new cameras, models with nearly the same loss differed twofold in average precision.
            KeepsLastRound = true,
            Strategy = "fedavgm",
            CreateModel = start is null ? null : agreed => Detector.Create(DetectorArchitecture.Read(agreed), spec.Labels.Count, start),
            LacksWeights = isPretrained && start is null,
            HasFrozenStatistics = isPretrained,
            ListImages = party.List,
            Score = SitePrecision.CreateSums(spec, ComputeLoss),
        };

        // Updates are weighted by their images. A mean over a batch's objects would favor the sites that have few.
        Tensor ComputeLoss(Tensor candidates, Tensor targets) => loss.Of(candidates, targets).Sum / candidates.shape[0];
    }

    /// <inheritdoc cref="LearningTask.DraftSchema"/>
    public static DataSchema DraftSchema(TaskOptions options, Action<Notice> notify)
    {
        var images = new PreparedDetection(options.Data, DetectionTask.SettingsOf(options) with { CacheBytes = 0 }, initial: null);
        foreach (Notice notice in images.Notices.Where(ImageFederation.ConcernsSchema)) notify(notice);
        AnnotatedImage[] all = [.. images.Training, .. images.Validation, .. images.Test];
        IEnumerable<string> labels = all.SelectMany(static image => image.Boxes).Select(static box => box.Label).Distinct();
        return BoxSchema.Describe(images.Spec.Input.Shape, [.. LocalFiles.InNaturalOrder(labels)]);
    }

    private static Hyperparameters ChooseAlone(DetectorArchitecture model, int images) =>
        DetectionRecipe.ChoosePreferred(model, images)?.Settings ?? DetectionRecipe.ChooseClassic(model, images);
}
