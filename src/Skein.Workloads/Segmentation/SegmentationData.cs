using System.Numerics;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation;
using Skein.Workloads.Images;

namespace Skein.Workloads.Segmentation;

/// <summary>Turns a job's prepared images into its datasets, and describes them.</summary>
internal sealed class SegmentationData(PreparedSegmentation images, TaskOptions options)
{
    private const int Validations = 8;

    // Ranks divide a set only if each of them gets many volumes.
    private const int FewestDividedImages = 100;

    // The pooled buffers through which a thread passes a photo or a slice, and its mask.
    private const double OpenPixelBytes = 24;

    // The current batch and the prefetched ones.
    private const int HeldBatches = 3;

    // A U-Net's tensors have only a few sizes, so their gradients reuse the freed blocks.
    private const double BackwardShare = 0.2;

    private readonly ImageTask settings = ImageSettings.Of(options);
    private readonly int patchSide = options.Resolved.Choose("patch", images.Scale.ChoosePatch(images.Spec.Input.Shape));
    private readonly ImageAugmentation augmentation =
        Enum.Parse<ImageAugmentation>(options.Augment ?? options.Resolved.Choose("augment", "shift"), ignoreCase: true);

    /// <summary>The number of training slices.</summary>
    public int Slices { get; } = CountSlices(images.Sides.Training);

    public ImageShape Patch => SegmentationDataset.CutPatch(Spec, patchSide);

    private SegmenterSpec Spec => images.Spec;

    public DataReport Report()
    {
        (MaskedImage[] training, MaskedImage[] validation, MaskedImage[] test) = images.Sides;
        string unit = images.Scale.AreVolumes ? "volumes" : "images";
        string tested = test is [] ? "" : $"; {test.Length:N0} test {unit}";
        string[] classes = [.. Spec.Classes.Labels.Zip(images.Shares, static (label, share) => $"{label} {100 * share:0.##}%")];
        string slices = images.Scale.AreVolumes ? $"{Slices:N0} training slices of " : "";
        string patches = Patch == Spec.Stack ? "" : $", learned in patches of {Patch.Width}×{Patch.Height}";
        string spacing = Spec.Grid.Spacing is { } millimeters ? $" at {millimeters} mm" : "";
        string[] channels = Spec.Modalities.Count > 1 ? [$"  {"channels",-11} {Spec.Modalities}"] : [];
        string[] lines =
        [
            $"{options.Data}: {DataReport.CountSides(training.Length, validation.Length, hasTest: test is not [])} {unit}{tested}",
            $"  {"classes",-11} {DataReport.Some(classes, DataReport.MaxLabels)}",
            $"  {"input",-11} {slices}{Spec.Input.Shape}{spacing}{patches}",
            .. channels,
        ];
        return new(lines, DataReport.NotesFirst([.. images.Notices, .. Mirroring.Check(augmentation, Spec.Classes.Labels)]));
    }

    public MemoryNeed EstimateMemory(MemoryUse use)
    {
        MaskedImage[] all = images.Sides.Join();
        double volumes = VolumeBudget.Shared.EstimatePeak(Array.ConvertAll(all, static one => one.Facts.Bytes));
        IEnumerable<double> areas = all.Select(static one => (double)one.Facts.Size.Height * one.Facts.Size.Width);
        double buffers = OpenPixelBytes * areas.OrderDescending().Take(Environment.ProcessorCount).Sum();
        // Training and validation take patches, but scoring takes whole slices, on a thread with a heap of its own.
        double scoring = sizeof(float) * UNet.SizeOf(Spec, Spec.Stack.Height * Spec.Stack.Width).Activations;
        double batches = (double)HeldBatches * Math.Min(use.Samples, Slices) * sizeof(float) * Patch.Length;
        var fit = new NetworkMemory(UNet.SizeOf(Spec, Patch.Height * Patch.Width), Slices) { BackwardShare = BackwardShare };
        return MemoryNeed.Perhaps(SliceStore.MemoryBytes + volumes + buffers + scoring + batches) + fit.Estimate(use);
    }

    /// <summary>Creates the datasets, which decode nothing yet.</summary>
    public TrainingData Load(string preprocessingDigest)
    {
        SliceStore store = CreateStore(images.Sides.Training);
        bool isLarge = store.Images.Length >= FewestDividedImages && store.Bytes >= ImageClassificationTask.LargeBytes;
        ReadingGroup? owners = settings.ChooseOwners(isLarge);
        var training = new SegmentationDataset(store, augmentation, patchSide, owners)
        {
            Checksum = settings.ComputeChecksum(images.Sides, ComputeChecksum),
            IsLarge = isLarge,
            HasRepresentativeShards = true,
            PreprocessingDigest = preprocessingDigest,
        };
        SegmentationDataset validation = HoldOut(images.Sides.Validation);
        bool isGiven = images.HasValidationFiles || images.Sides.Test is not [];
        return new(training, images.Sides.Test is [] ? validation : HoldOut(images.Sides.Test))
        {
            // It only draws a curve and chooses no epoch, so the score on these images is not optimistic.
            Validation = new(validation),
            Validations = Validations,
            HasValidationFiles = images.HasValidationFiles,
            HeldOut = HeldOutRows.Of(options with { GroupColumn = images.GroupColumn }, isGiven),
            Audit = images.Audit,
        };

        SegmentationDataset HoldOut(MaskedImage[] side) =>
            new(CreateStore(side), ImageAugmentation.None, patchSide, owners) { Checksum = ComputeChecksum(side) };
    }

    private static int CountSlices(MaskedImage[] side) => side.Sum(static image => image.Facts.Slices);

    private static uint ComputeChecksum(MaskedImage[] side) =>
        side.Aggregate(0u, static (sum, image) => BitOperations.Crc32C(sum, (ulong)image.Facts.Statistics.Hash + image.Facts.MaskChecksum));

    private SliceStore CreateStore(MaskedImage[] side)
    {
        Action<string>? report = images.Scale.AreVolumes ? settings.Progress : null;
        return new(side, Spec, DataCache.ReadSize(RowMemory.Variable) ?? SliceStore.MemoryBytes, report);
    }
}
