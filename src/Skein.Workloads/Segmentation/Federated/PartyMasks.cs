using Skein.Data.Images;
using Skein.Data.Segmentation;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Images;

namespace Skein.Workloads.Segmentation.Federated;

/// <summary>Reads and checks the images and masks of one party of a federation. A sample is a photo or a whole volume.</summary>
/// <param name="spec">The schema's input and classes.</param>
/// <param name="augmentation">The random changes to training slices.</param>
/// <param name="patchSide">The longest side of a training patch.</param>
/// <param name="report">Takes lines about the progress of a long check; or null.</param>
internal sealed class PartyMasks(SegmenterSpec spec, ImageAugmentation augmentation, int patchSide, Action<string>? report)
{
    /// <inheritdoc cref="FederatedRecipe.ListImages"/>
    public PartyListing List(string path, ImageTask task, List<Notice> notices)
    {
        SegmentationTask.CheckGroupColumn(task.GroupColumn);
        (SplitSides<MaskedImage> sides, string? groups) = MaskedImages.List(path, task, notices, spec);
        return PartyListing.Create(path, sides, static image => image.Image, groups, Read) with
        {
            FindUnit = () => groups ?? (MaskedImages.ListEntries(sides.Training).Any(HasSlices) ? "volume" : null),
        };
    }

    /// <summary>Reads the images that <c>skein evaluate</c> would score.</summary>
    public PartySamples ReadScored(PartyFile file)
    {
        MaskedImage[] images = MaskedImages.ListScored(file.Path, file.Options.SkipBadRows, file.Notice, spec);
        string? groups = MaskedImages.AssignGroups(MaskedImages.ListEntries(images), file.Roles?.Group, file.Notice);
        return Read(images, groups, file);
    }

    private static bool HasSlices(ImageEntry image)
    {
        try
        {
            return image.MeasureVolume().Slices > 1;
        }
        catch (InvalidDataException)
        {
            // Reading reports or skips it.
            return false;
        }
    }

    private PartySamples Read(MaskedImage[] listed, string? groupColumn, PartyFile file)
    {
        file.RefuseSourceColumn("quantity:ALPHA");
        List<Notice> notices = [];
        ImageShape shape = spec.Input.Shape;
        var task = new ImageTask { SkipBadImages = file.Options.SkipBadRows, Progress = report };
        var scan = MaskScan.Run(SlicePlanes.Assign(listed, spec.Grid), shape, task, notices);
        MaskedImage[] images = scan.Images;
        if (images is []) throw new InvalidDataException($"{file.Path} has only bad images or masks");
        CheckValues(scan);
        scan.CheckThreshold(spec.Classes);
        notices.AddRange(spec.DescribeFlaws(images));
        if (DeepRange.Compare(MaskedImages.ListEntries(images), shape, file.Path, ReadingGroup.Alone) is { } misfit) notices.Add(misfit);
        notices.ForEach(file.Notice);

        // The split balances the images with and without objects.
        double[] strata = Array.ConvertAll(images, static image => image.Facts.MaskValues > 1 ? 1.0 : 0);
        bool hasVolumes = images.Any(static image => image.Facts.Slices > 1);
        return new(strata, (agreed, samples) => Encode(agreed, Array.ConvertAll(samples, sample => images[sample])))
        {
            Images = Array.ConvertAll(images, static image => image.Scanned),
            GroupColumn = groupColumn,
            Sizes = hasVolumes ? Array.ConvertAll(images, static image => image.Facts.Slices) : null,
        };
    }

    private InMemoryDataset Encode(ModelDescription agreed, MaskedImage[] images)
    {
        var store = new SliceStore(images, SegmentationTask.SpecOf(agreed));
        return InMemoryDataset.IndexInto(new SegmentationDataset(store, augmentation, patchSide));
    }

    private void CheckValues(MaskScan scan)
    {
        int[] strays = [.. scan.Pixels.Keys.Where(value => spec.Classes.FindIndex(value) < 0)];
        if (strays is []) return;
        int unknown = strays.Min();
        MaskedImage marked = scan.Images.First(image => CaseReader.Read(image, reader => reader.Runs.Any(run => run.Value == unknown)));
        ImageEntry mask = CaseReader.Read(marked, reader => reader.Mask.FindFile(unknown));
        throw new InvalidDataException(
            $"the mask {mask.Path} has the value {MaskClasses.Format(unknown)}, but the schema's 'masks' has only "
            + $"{NameLookup.List(Array.ConvertAll(spec.Classes.Values, MaskClasses.Format))}: correct it, or have it added to the schema");
    }
}
