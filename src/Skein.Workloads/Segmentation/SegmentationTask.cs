using Skein.Data.Images;
using Skein.Data.Schemas;
using Skein.Data.Segmentation;
using Skein.Training;
using Skein.Workloads.Images;
using Skein.Workloads.Segmentation.Federated;

namespace Skein.Workloads.Segmentation;

/// <summary>Gives each pixel of a photo or a volume its class, with a U-Net that learns slice by slice.</summary>
/// <remarks>
/// Training shifts, turns, stretches and shades the images. It crops scans with a known spacing, and zooms other images. <c>--init-from</c>
/// needs the same channels. A resume refuses changed masks, also held-out ones, except those of <c>--test-data</c>.
/// <para>
/// The decoded slices are kept on disk, so the data may exceed the memory. Each channel after the first gets a range from its own
/// percentiles. An oblique scan's axes are only swapped and flipped. With several foreground classes, each gets its own <c>dice_NAME</c>
/// and <c>iou_NAME</c>. A model scores almost as well on a cropped or resampled scan, unless it was trained briefly or without
/// augmentation, or the crop removes a landmark that tells two classes apart. <c>--init-from</c> accepts masks with new classes.
/// </para>
/// </remarks>
internal sealed class SegmentationTask : LearningTask
{
    public override TaskTraits Traits { get; } = new(ModelTasks.Segmentation, "a segmenter learns from the masks of its images")
    {
        Goals = [ModelTasks.Segmentation],
        Options = ["--test-data", "--validation-split", "--skip-bad-rows", "--image-size", "--pixel-range", "--augment", "--group-column"],
        Metrics = [new(MaskOverlap.DiceName, Maximizes: true), new(MaskOverlap.IouName, Maximizes: true)],
        Partition = "slices",
        DividesData = true,
        DraftsSchema = true,
        PrefersBFloat16 = true,
        PreprocessingKind = ImagePreprocessing.Kind,
        SuggestedOutput = "masks",
    };

    /// <exception cref="InvalidDataException">The description is damaged.</exception>
    public static SegmenterSpec SpecOf(ModelDescription description) =>
        SegmenterSpec.FromJson(description.Preprocessing, description.Labels);

    public static ModelDescription Describe(SegmenterSpec spec) => new()
    {
        Architecture = new(ModelTasks.Segmentation, UNet.Model),
        Task = ModelTasks.Segmentation,
        Preprocessing = spec.ToJson(),
        Labels = spec.Classes.Labels,
        Input = new("float32", [spec.Stack.Channels, spec.Stack.Height, spec.Stack.Width]),
    };

    /// <summary>Runs a segmenter on slices of <see cref="SegmenterSpec.Stack"/>, and returns its logits. Thread-safe.</summary>
    public static float[] Run(nn.Module<Tensor, Tensor> module, SegmenterSpec spec, byte[] pixels, int? microBatch = null) =>
        ImageDataset.Run(module, spec.Input with { Shape = spec.Stack }, pixels, microBatch);

    /// <summary>Returns a predictor for a segmenter, which owns <paramref name="owned"/>.</summary>
    public static SegmentationPredictor PredictorOf(
        nn.Module<Tensor, Tensor> module, SegmenterSpec spec, IDisposable? owned = null, int? microBatch = null) =>
        new(spec, pixels => Run(module, spec, pixels, microBatch), owned);

    /// <exception cref="ArgumentException">Images with masks have no such groups.</exception>
    public static void CheckGroupColumn(string? column)
    {
        if (column is null or ImageGroups.Subfolder or ImageGroups.Patient) return;
        throw new ArgumentException(
            $"--group-column {column} does not apply to a segmenter: pass {ImageGroups.Subfolder}, or {ImageGroups.Patient} for DICOM "
            + "files");
    }

    public override Workload Check(TaskOptions options)
    {
        CheckGroupColumn(options.GroupColumn);
        return new()
        {
            Name = Name,
            Description = "segments images",
            Models = [new(UNet.Model, DeferredWorkload.Unfitted)],
            Defaults = SegmentationRecipe.Unfitted,
            LearningRateSchedule = Recipe.Trapezoid,
        };
    }

    public override TaskData Prepare(TaskOptions options)
    {
        InitialModel? initial = options.Initial;
        SegmenterSpec? kept = initial is null ? null : SpecOf(initial.Description);
        PreparedSegmentation images = StoredInput.Follow(
            ImageSettings.Of(options),
            settings => PreparedSegmentation.Open(options.Data, settings, kept),
            static prepared => (prepared.ComputeDigest(), prepared.Spec.ToJson()));
        SegmenterSpec spec = images.Spec;
        var data = new SegmentationData(images, options);
        bool continuesModel = initial?.HasAllOutputs(spec.Classes.Count) == true;
        Workload network = Check(options) with
        {
            Models = [new(UNet.Model, _ => initial?.Start(new UNet(spec), CreateModel) ?? new UNet(spec))],
            Size = new(data.Slices),
            Recipes = (_, size) => SegmentationRecipe.List((int)size.Samples, data.Patch, continuesModel),
            Objective = new Objective(SegmentationLoss.Of),
            IsConvolutional = true,
            SampleShape = [data.Patch.Channels, data.Patch.Height, data.Patch.Width],
            DescribeModel = _ => Describe(spec),
            EstimateHostMemory = use => data.EstimateMemory(use),
        };
        return new NetworkData(this, options, network.WithData(data.Report(), _ => data.Load(Describe(spec).DigestPreprocessing())));
    }

    public override IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial)
    {
        ImageShape shape = SpecOf(initial.Description).Input.Shape;
        return new Dictionary<string, object?>
        {
            ["--task"] = ModelTasks.Segmentation,
            ["--model"] = UNet.Model,
            ["--image-size"] = Math.Max(shape.Height, shape.Width),
            ["--pixel-range"] = shape.Range?.Bounds,
        };
    }

    public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options) =>
        schema is { Image: { } shape, Masks: { } masks } ? SegmentationFederation.CreateRecipe(shape, masks, options) : null;

    public override DataSchema DraftSchema(TaskOptions options, Action<Notice> notify) =>
        SegmentationFederation.DraftSchema(options, notify);

    public override DataSchema DeriveSchema(ModelDescription description) => MaskSchema.Describe(SpecOf(description), patch: null);

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => new UNet(SpecOf(description));

    public override Predictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module) =>
        PredictorOf(module, SpecOf(description), module);

    public override TaskScore Score(ScoreContext context)
    {
        if (context.Rows is not SegmentationDataset { Store: var scored }) return SiteOverlap.Score(context);

        // The data's classes begin with those of an initial model, which never predicts the others.
        using SegmentationPredictor predictor = PredictorOf(context.Model, scored.Spec, microBatch: context.MicroBatch);
        RowKeys? keys = context.Purpose == ScorePurpose.Test ? context.Splits.Split?.Of(RowRole.Test) : null;
        MaskOverlap[] results = predictor.Compare(scored.Images, new() { Group = context.Peers });
        TaskScore score = predictor.Summarize(results, keys);
        if (context.Purpose == ScorePurpose.Test)
        {
            score.Charts = new MaskGallery(predictor, scored.Spec).Draw(scored.Images, results, context.Peers);
        }

        return context.Purpose == ScorePurpose.Initial ? new(score.Rows, score.Metrics) : score;
    }
}
