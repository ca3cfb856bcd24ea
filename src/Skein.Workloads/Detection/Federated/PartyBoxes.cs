using Skein.Data.Detection;
using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Schemas;
using Skein.Workloads.Images;

namespace Skein.Workloads.Detection.Federated;

/// <summary>Reads and checks the annotated images of one party of a federation, which need not have any box.</summary>
/// <param name="schema">The classes.</param>
/// <param name="shape">The input of the model.</param>
/// <param name="loss">Turns boxes into targets.</param>
/// <param name="augmentation">The random changes to training images.</param>
internal sealed class PartyBoxes(DataSchema schema, ImageShape shape, DetectionLoss loss, ImageAugmentation augmentation)
{
    /// <inheritdoc cref="FederatedRecipe.ListImages"/>
    public PartyListing List(string path, ImageTask task, List<Notice> notices)
    {
        DetectionTask.CheckGroupColumn(task.GroupColumn);
        bool keepsScouts = !task.Rules.LeavesOutScouts;
        AnnotatedImage[] all =
            AnnotatedImages.Open(path, task.SkipBadImages, notices.Add, isolates: task.IsolatesImages, keepsScouts: keepsScouts);
        AnnotatedImage[]? testData = task.TestData is null ? null : ListScored(task.TestData, task.SkipBadImages, notices.Add, keepsScouts);
        SplitSides<AnnotatedImage> sides = AnnotatedImage.ChooseSplits(all, testData, task, notices.Add);
        if (sides.Training is []) throw new InvalidDataException($"{path} has no annotated training image: name the folder to train on");
        ShapeCheck.CheckTraining(sides.Training, shape, notices.Add);
        ImageEntry[] entries = ListEntries(sides.Join());
        string? groups = ImageGroups.AssignPatients(entries, task.GroupColumn, notices.Add);
        return PartyListing.Create(path, sides, static image => image.Entry, groups, Read);
    }

    /// <summary>Reads the images that <c>skein evaluate</c> would score.</summary>
    public PartySamples ReadScored(PartyFile file)
    {
        AnnotatedImage[] images = ListScored(file.Path, file.Options.SkipBadRows, file.Notice, keepsScouts: false);
        string? groups = ImageGroups.AssignPatients(ListEntries(images), file.Roles?.Group, file.Notice);
        return Read(images, groups, file);
    }

    private static AnnotatedImage[] ListScored(string path, bool skipBad, Action<Notice> notify, bool keepsScouts) =>
        AnnotatedImage.CreateSources(notify).ChooseScored(AnnotatedImages.Open(path, skipBad, notify, keepsScouts: keepsScouts));

    private static ImageEntry[] ListEntries(AnnotatedImage[] images) => Array.ConvertAll(images, static image => image.Entry);

    private PartySamples Read(AnnotatedImage[] listed, string? groupColumn, PartyFile file)
    {
        file.RefuseSourceColumn("quantity:ALPHA");
        CheckLabels(listed);
        List<Notice> notices = [];
        long count = listed.Length + (file.Training?.Targets.Length ?? 0);
        bool keep = count * shape.Length <= ImageFootprint.ReadCacheBytes();
        AnnotatedImage[] images = AnnotatedImage.Scan(listed, new(shape, keep, file.Options.SkipBadRows, ReadingGroup.Alone), notices);
        if (images is []) throw new InvalidDataException($"{file.Path} has only bad images or annotations");
        if (DeepRange.Compare(ListEntries(images), shape, file.Path, ReadingGroup.Alone) is { } misfit) notices.Add(misfit);
        ShapeCheck.Run(images, shape, notices.Add);
        if (!AnnotatedImage.HasObjects(images))
        {
            notices.Add(NoticeCode.MissingLabels, $"{file.Path} has no box, so all its images count as empty: remove any not labeled yet");
        }

        notices.ForEach(file.Notice);
        SampleKeys keys = PreparedDetection.CollectKeys(file.Path, images);
        double[] strata = Array.ConvertAll(keys.Labels, static label => (double)label);
        return new(strata, (agreed, samples) => Encode(agreed, Array.ConvertAll(samples, sample => images[sample])))
        {
            Images = Array.ConvertAll(images, static image => image.Scanned!),
            Origins = keys.Origins,
            GroupColumn = groupColumn,
        };
    }

    private InMemoryDataset Encode(ModelDescription agreed, AnnotatedImage[] images) =>
        InMemoryDataset.IndexInto(new DetectionDataset(new(DetectionTask.SpecOf(agreed).Input), images, loss, augmentation));

    private void CheckLabels(AnnotatedImage[] images)
    {
        HashSet<string> known = [.. schema.Target.Values];
        foreach (AnnotatedImage image in images)
        {
            string? unknown = image.Boxes.Select(static box => box.Label).FirstOrDefault(label => !known.Contains(label));
            if (unknown is not null) throw new InvalidDataException($"{image.Entry.Path} has a box of {schema.UnknownLabel(unknown)}");
        }
    }
}
