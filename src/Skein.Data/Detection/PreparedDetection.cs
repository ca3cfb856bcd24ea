using Skein.Data.Csv;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using static Skein.Data.Detection.AnnotatedImage;

namespace Skein.Data.Detection;

/// <summary>Annotated images, checked and split for training a detector. Every image is decoded once. Immutable.</summary>
internal sealed class PreparedDetection
{
    // An object of two cells of the network's grid is still found well.
    private const int UsualSide = 256, LargestSide = 640, SmallObjectPixels = 16;

    private readonly List<Notice> notices = [];

    /// <param name="path">As for <see cref="AnnotatedImages.Open"/>.</param>
    /// <param name="task">How to split and resize the images.</param>
    /// <param name="initial">The model whose input and classes are kept, or null.</param>
    /// <exception cref="FileNotFoundException">The path does not exist.</exception>
    /// <exception cref="InvalidDataException">An image or an annotation is bad, or there are too few.</exception>
    public PreparedDetection(string path, ImageTask task, DetectorSpec? initial)
    {
        Name = path;
        AnnotatedImage[][] listed = List(task);
        task.Group.CheckSame(path, string.Join(" and ", listed.Where(static part => part.Length > 0).Select(Describe)));
        if (!HasObjects(listed[0])) throw new InvalidDataException($"{path} has no training image with a box: add annotations");
        if (task.GroupColumn is not null && Array.TrueForAll(listed[0], static image => image.Entry.Group == CellKeys.Missing))
        {
            throw new InvalidDataException(
                $"--group-column {ImageGroups.Subfolder} gives no image of {path} a group: give the images of each group their own folder");
        }

        ImagePreprocessing input = initial?.Input ?? ImagePreprocessing.ForImageNet(ChooseShape(listed[0], task.CheckSize(), task.Group));
        bool keep = listed.Sum(static images => (long)images.Length) * input.Shape.Length <= task.CacheBytes;
        var scan = new ImageScan(input.Shape, keep, task.SkipBadImages, task.Group) { Earlier = task.Kept };
        AnnotatedImage[][] parts = Array.ConvertAll(listed, images => Scan(images, scan, notices));

        (HasValidationFiles, Test) = (HasObjects(parts[1]), parts[2]);
        AnnotatedImage[] training = WithoutCopies(parts[0], HasValidationFiles ? [.. parts[1], .. Test] : Test);
        (Training, Validation) = HasValidationFiles ? (training, parts[1])
            : task.GroupColumn is null ? Draw(training, task)
            : DrawGroups(training, task);
        if (!HasObjects(Training) || !HasObjects(Validation))
        {
            throw new InvalidDataException(
                $"{path} has too few different images with boxes to train on some and hold out others: add images");
        }

        Keys = CheckSplit(task);
        Box[] boxes = [.. Training.SelectMany(static image => image.Boxes).Where(static box => !box.IsCrowd)];
        string[] labels = [.. (initial?.Labels ?? []).Union(LocalFiles.InNaturalOrder(boxes.Select(static box => box.Label).Distinct()))];
        if (initial is not null && labels.Length > initial.Labels.Count)
        {
            notices.Add(NoticeCode.ChangedVocabulary,
                $"the initial model gains {Plural.Count(labels.Length - initial.Labels.Count, "class")}, such as '{labels[^1]}'");
        }

        if (labels.Except(boxes.Select(static box => box.Label)).ToArray() is [_, ..] absent)
        {
            notices.Add(NoticeCode.ForgottenClasses,
                $"the training images lack the initial model's {Plural.Inflect(absent.Length, "class")} {NameLookup.List(absent)}, "
                + "so the model will forget them: add images of them from the earlier data");
        }

        Spec = new(input, labels, DetectorSpec.FitBaseline(boxes));
    }

    public string Name { get; }

    public DetectorSpec Spec { get; }

    public AnnotatedImage[] Training { get; }

    public AnnotatedImage[] Validation { get; }

    /// <summary>Empty if the validation images also give the final metrics.</summary>
    public AnnotatedImage[] Test { get; }

    /// <summary>Whether the data came with its own validation split.</summary>
    public bool HasValidationFiles { get; }

    /// <summary>The groups of the images; null without <see cref="ImageTask.GroupColumn"/>.</summary>
    public SplitKeys? Keys { get; }

    public IReadOnlyList<Notice> Notices => notices;

    private static double Median(IEnumerable<double> values)
    {
        double[] sorted = [.. values.Order()];
        return sorted[sorted.Length / 2];
    }

    // Roboflow names the augmented versions of a photo PHOTO.rf.HASH.jpg.
    private static string? SourceOf(AnnotatedImage image) =>
        Path.GetFileName(image.Entry.Path).Split(".rf.") is [var photo, _] ? photo : null;

    /// <summary>Returns a function that ranks an image by its rarest class, and the number of its values.</summary>
    private static (Func<AnnotatedImage, int> StratumOf, int Strata) Stratify(AnnotatedImage[] images)
    {
        var rarity = images.SelectMany(static image => image.Boxes).CountBy(static box => box.Label).OrderBy(static one => one.Value)
            .Index().ToDictionary(static one => one.Item.Key, static one => one.Index);
        return (image => image.Boxes.Select(box => rarity[box.Label]).Append(rarity.Count).Min(), rarity.Count + 1);
    }

    private static GroupedSamples CollectGroups(string name, AnnotatedImage[] images) =>
        new(name, new short[images.Length], Array.ConvertAll(images, static image => image.Entry.Group));

    /// <summary>Returns the training, the validation and the test images.</summary>
    private AnnotatedImage[][] List(ImageTask task)
    {
        AnnotatedImage[] all = AnnotatedImages.Open(Name, task.SkipBadImages, notices.Add, task.Group, task.OrientsBoxesBySize);
        ILookup<RowRole, AnnotatedImage> parts = all.ToLookup(static image => image.Split ?? RowRole.Training);
        AnnotatedImage[] test = HeldOut(RowRole.Test, task.TestData is null ? null : "--test-data was given");
        if (task.TestData is { } other)
        {
            test = AnnotatedImages.OpenHeldOut(other, task.SkipBadImages, notices.Add, task.Group, task.OrientsBoxesBySize);
        }

        return
        [
            [.. parts.Count == 1 ? parts.Single() : parts[RowRole.Training]],
            HeldOut(RowRole.Validation, task.ValidationSplit is null ? null : "--validation-split was given"), test,
        ];

        AnnotatedImage[] HeldOut(RowRole split, string? replaced)
        {
            AnnotatedImage[] images = parts.Count == 1 ? [] : [.. parts[split]];
            string? reason = replaced ?? (HasObjects(images) ? null : "their split has no boxes");
            if (images.Length == 0 || reason is null) return images;
            notices.Add(NoticeCode.UnusedRows,
                $"{Plural.Count(images.Length, "image")}, such as {images[0].Entry.Path}, "
                + $"{Plural.Choose(images.Length, "is", "are")} not used: {reason}");
            return [];
        }
    }

    private AnnotatedImage[] WithoutCopies(AnnotatedImage[] training, AnnotatedImage[] heldOut)
    {
        HashSet<long> held = [.. heldOut.Select(static image => image.Scanned!.Hash)];
        ILookup<bool, AnnotatedImage> isCopy = training.ToLookup(image => held.Contains(image.Scanned!.Hash));
        if (isCopy[true].FirstOrDefault() is { Entry.Path: var first })
        {
            notices.Add(NoticeCode.Duplicates,
                $"{Plural.Count(isCopy[true].Count(), "image")}, such as {first}, "
                + $"{Plural.Choose(isCopy[true].Count(), "is", "are")} not trained on: the held-out images include copies");
        }

        // Different photos may have had the same name, so these images are kept.
        HashSet<string> sources = [.. heldOut.Select(SourceOf).OfType<string>()];
        AnnotatedImage[] versions = [.. isCopy[false].Where(image => SourceOf(image) is { } source && sources.Contains(source))];
        if (versions.Length > 0)
        {
            notices.Add(NoticeCode.DuplicateLeakage,
                $"{Plural.Count(versions.Length, "training image")}, such as {versions[0].Entry.Path}, "
                + $"{Plural.Choose(versions.Length, "has", "have")} the name of a held-out image before '.rf.': "
                + "if they are versions of the same photos, the score is too high, so remove them");
        }

        return [.. isCopy[false]];
    }

    /// <summary>Holds out random images. Copies stay together, and the split is stratified by each image's rarest class.</summary>
    private (AnnotatedImage[] Training, AnnotatedImage[] Validation) Draw(AnnotatedImage[] images, ImageTask task)
    {
        (Func<AnnotatedImage, int> stratumOf, int strata) = Stratify(images);
        AnnotatedImage[][] groups =
        [
            .. images.GroupBy(static image => image.Scanned!.Hash).GroupBy(static copies => SourceOf(copies.First()) ?? (object)copies.Key)
                .Select(static group => group.SelectMany(static copies => copies).ToArray()),
        ];
        (AnnotatedImage[][] training, AnnotatedImage[][] validation) =
            HoldOut.Of(task.ValidationSplit, task.Seed, Test.Length > 0).Stratified(groups, group => stratumOf(group[0]), strata);
        return ([.. training.SelectMany(static group => group)], [.. validation.SelectMany(static group => group)]);
    }

    /// <summary>Holds out whole groups, and leaves the copies of their images out of training.</summary>
    private (AnnotatedImage[] Training, AnnotatedImage[] Validation) DrawGroups(AnnotatedImage[] images, ImageTask task)
    {
        Func<AnnotatedImage, int> stratumOf = Stratify(images).StratumOf;
        short[] strata = Array.ConvertAll(images, image => GroupedSamples.ToLabel(stratumOf(image)));
        var holdOut = HoldOut.Of(task.ValidationSplit, task.Seed, Test.Length > 0);
        DeclaredGroups groups = ImageGroups.Declare(task.GroupColumn, ReadingGroup.Alone, notices)!;
        RowRole[] roles = groups.Split(CollectGroups(Name, images) with { Labels = strata }, holdOut, isScored: Test.Length == 0);
        (AnnotatedImage[] training, AnnotatedImage[] validation) = HoldOut.Divide(images, roles);
        return (WithoutCopies(training, validation), validation);
    }

    /// <summary>Warns of groups and near-copies that cross the split, and returns the keys of declared groups. Collective.</summary>
    private SplitKeys? CheckSplit(ImageTask task)
    {
        GroupedSamples? test = Test.Length == 0 ? null : CollectGroups(task.TestData ?? "the test split", Test);
        GroupedSamples validation = CollectGroups("the validation split", Validation);
        var splits = new GroupedSplits(CollectGroups(Name, Training), validation, test, IsDrawn: !HasValidationFiles);
        SplitKeys? keys = ImageGroups.Check(splits, task.GroupColumn, ReadingGroup.Alone, notices);
        ScannedImage[] scored = Array.ConvertAll(Test.Length > 0 ? Test : Validation, static image => image.Scanned!);
        NearCopies.Warn(Array.ConvertAll(Training, static image => image.Scanned!), scored, task.GroupColumn, task.Group, notices);
        return keys;
    }

    private ImageShape ChooseShape(AnnotatedImage[] images, int? requested, ReadingGroup group)
    {
        double aspect = Median(images.Select(static image => (double)image.Size.Width / image.Size.Height));
        double original = Median(images.Select(static image => (double)Math.Max(image.Size.Height, image.Size.Width)));
        (double width, double height) = (Math.Min(1, aspect), Math.Min(1, 1 / aspect));
        // As a fraction of the longer side.
        (string label, double size) = images.SelectMany(static image => image.Boxes).GroupBy(static box => box.Label)
            .Select(boxes => (boxes.Key, Size: Median(boxes.Select(box => Math.Sqrt(box.Area * width * height)))))
            .MinBy(static one => one.Size);
        int side = Round(requested ?? Math.Clamp(SmallObjectPixels / size, Math.Min(original, UsualSide), LargestSide));
        var shape = new ImageShape(Round(side * height), Round(side * width), 3);
        string reason = requested is null ? "; --image-size changes that" : $", as the sides must be multiples of {DetectorSpec.SideStep}";
        if (side != requested) notices.Add(NoticeCode.AdjustedImages, $"images are resized to {shape.Width}×{shape.Height}{reason}");
        if (size * side < SmallObjectPixels / 2)
        {
            notices.Add(NoticeCode.SmallObjects,
                $"a usual '{label}' has only {size * side:0.#} pixels at that size, so many will be missed: raise --image-size");
        }

        return DeepRange.Fit(Array.ConvertAll(images, static image => image.Entry), shape, notices, group);

        static int Round(double pixels) => DetectorSpec.SideStep * Math.Max(1, (int)Math.Round(pixels / DetectorSpec.SideStep));
    }
}
