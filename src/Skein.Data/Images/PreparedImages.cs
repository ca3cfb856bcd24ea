using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>
/// Labeled images, checked and split for training. Every image is decoded once, so that a bad one is found before training starts. The
/// training images are ordered by class, so the result does not depend on how they are stored. Immutable.
/// </summary>
public sealed class PreparedImages
{
    private const double MostClassesPerImage = 0.75;

    private readonly List<Notice> notices = [];

    /// <summary>Reads the images, chooses the model's input shape, and fits the preprocessing on the training split.</summary>
    /// <param name="path">As for <see cref="ImageSet.Open(string)"/>. Folders named train, val and test are used as those splits.</param>
    /// <param name="task">Null for the defaults.</param>
    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">An image is bad or has no label, or there are too few images or classes.</exception>
    public PreparedImages(string path, ImageTask? task = null)
    {
        task ??= new();
        task.CheckSize();
        ReadingGroup group = task.Group;
        ImageSplits splits = group.Together(() => new ImageSplits(path, task, notices));
        splits.Assign(task);
        (Name, ImageEntry[] listed) = (splits.Name, [.. splits.Training, .. splits.Validation, .. splits.Test]);
        if (ImageSplits.WarnOfClasses(splits.Training) is { } warning) notices.Add(NoticeCode.SuspectLabels, warning);
        ImageShape shape = ImageInput.ChooseShape(splits.Training, splits.Test, Name, task, notices);
        IsLarge = listed.Length >= task.Large?.Images && (long)listed.Length * shape.Length >= task.Large?.Bytes;
        Owners = IsLarge && !task.NeedsAllImages && group.Size > 1 ? group : null;
        ImageScan scan = ScanOf(listed, shape, task);
        ScannedImage[] all = scan.Run(splits.Training, notices);

        Dictionary<string, long> labels =
            all.CountBy(static image => image.Entry.Label!).ToDictionary(static entry => entry.Key, static entry => (long)entry.Value);
        (string Label, long Rows)[] classes = ImageClasses.Find(Name, labels, task);
        if (task.Table?.Target is { } column && classes.Length > MostClassesPerImage * all.Length)
        {
            throw new InvalidDataException(
                $"the target '{column}' has {classes.Length} different values for {all.Length} images, but Skein only sorts images into "
                + "classes: choose another --target");
        }

        (Target target, _) = TargetFit.Of(task.Table?.Target ?? "label", classes, task.Initial?.Target, task.PositiveLabel, notices);
        Func<string, int> classOf = new TargetReader(target).ClassOf;
        all = [.. all.OrderBy(image => classOf(image.Entry.Label!))];
        HasValidationFiles = splits.Validation.Length > 0;
        (ScannedImage[] training, ScannedImage[] validation) = HasValidationFiles ? (all, HeldOut(splits.Validation)) : Draw();
        if (validation.Length == 0) throw new InvalidDataException($"{Name} has one image per class, too few to hold any out: add images");
        ScannedImage[] test = splits.Test.Length == 0 ? [] : HeldOut(splits.Test);
        if (task.Rules.SeparatesImageCopies)
        {
            // A copy that followed the first one would leave its group.
            bool movesCopies = !HasValidationFiles && task.GroupColumn is null;
            (training, validation) = Separate(training, validation, test, movesCopies ? all : null);
        }

        ImageStatistics[] statistics = Array.ConvertAll(training, static image => image.Statistics);
        Preprocessing = ImageInput.Fit(statistics, shape, task) with { Reading = splits.Reading };
        Training = Labeled(training);
        Validation = Labeled(validation);
        Test = test.Length == 0 ? null : Labeled(test);
        long[] counts = ValidationSplit.CountClasses(Training.Classes.Select(static label => (double)label), target.Width);
        Target = target with { Shares = [.. counts.Select(count => (double)count / training.Length)] };
        Keys = CheckGroups(task, classOf);
        NearCopies.Warn(training, test.Length > 0 ? test : validation, task.GroupColumn, group, notices);

        (ScannedImage[] Training, ScannedImage[] HeldOut) Draw()
        {
            var holdOut = HoldOut.Of(task.ValidationSplit, task.Seed, splits.Test.Length > 0);
            DeclaredGroups? groups = ImageGroups.Declare(task.GroupColumn, ReadingGroup.Alone, notices);
            if (groups is null) return holdOut.Stratified(all, image => classOf(image.Entry.Label!), target.Width);
            GroupedSamples samples = ImageGroups.Collect(Name, all.Select(static image => image.Entry), classOf);
            return HoldOut.Divide(all, groups.Split(samples, holdOut, isScored: splits.Test.Length == 0));
        }

        LabeledImages Labeled(ScannedImage[] images) => new(
            IsLarge ? [.. images.OrderBy(static image => (image.Entry.Owner, image.Entry.Place))] : images, Preprocessing.Shape, classOf);

        ScannedImage[] HeldOut(ImageEntry[] images)
        {
            ScannedImage[] scanned = scan.Run(images, notices);
            return scanned.FirstOrDefault(image => classOf(image.Entry.Label!) < 0) is { Entry: var unknown }
                ? throw ImageClasses.Unknown(unknown.Path, unknown.Label, Name)
                : scanned.Length > 0 ? scanned : throw new InvalidDataException(
                    $"{images[0].SplitFolder ?? task.TestData ?? path} has no labeled image that can be decoded");
        }
    }

    /// <summary>The path of the training images.</summary>
    public string Name { get; }

    /// <summary>The classes, with their shares of the training split.</summary>
    public Target Target { get; }

    /// <summary>The input shape, which is gray if all training images are, and the training split's statistics.</summary>
    public ImagePreprocessing Preprocessing { get; }

    /// <summary>The training split.</summary>
    public LabeledImages Training { get; }

    /// <summary>The validation split.</summary>
    public LabeledImages Validation { get; }

    /// <summary>Whether the data came with its own validation split.</summary>
    internal bool HasValidationFiles { get; }

    /// <summary>The test images, or null.</summary>
    public LabeledImages? Test { get; }

    /// <summary>Decisions that the user should be shown, such as skipped images.</summary>
    public IReadOnlyList<string> Notices => notices.Texts(NoticeLevel.Note);

    /// <summary>Whether each split is ordered so that every range of it mixes the classes, and a rank can own one.</summary>
    internal bool IsLarge { get; }

    /// <summary>The ranks, if each is to use only the images that it owns; otherwise null.</summary>
    internal ReadingGroup? Owners { get; }

    /// <summary>The groups of the images that this rank uses; null without <see cref="ImageTask.GroupColumn"/>.</summary>
    internal SplitKeys? Keys { get; }

    internal IReadOnlyList<Notice> Findings => notices;

    private SplitKeys? CheckGroups(ImageTask task, Func<string, int> classOf)
    {
        GroupedSamples training = Collect(Training, Name);
        GroupedSamples validation = Collect(Validation, "the validation split");
        GroupedSamples? test = Test is null ? null : Collect(Test, task.TestData ?? "the test split");
        var splits = new GroupedSplits(training, validation, test, IsDrawn: !HasValidationFiles);
        return ImageGroups.Check(splits, task.GroupColumn, Owners ?? ReadingGroup.Alone, notices);

        GroupedSamples Collect(LabeledImages images, string name)
        {
            IEnumerable<ImageEntry> entries = images.Scanned.Select(static image => image.Entry);
            return ImageGroups.Collect(name, entries.Where(image => Owners is null || image.Owner == Owners.Rank), classOf);
        }
    }

    private ImageScan ScanOf(ImageEntry[] images, ImageShape shape, ImageTask task)
    {
        long bytes = images.LongCount(image => Owners is null || image.Owner == Owners.Rank) * shape.Length;
        if (bytes > task.CacheBytes && Owners is null && task.Group.HasLocalData && task.Group.Peers.Count < task.Group.Size)
        {
            throw new InvalidDataException(
                $"with --local-data, every rank of this job needs all {bytes >> 20:N0} MiB of decoded images, and the limit is "
                + $"{task.CacheBytes >> 20:N0}: lower --image-size{(IsLarge ? ", or use --strategy ddp without compression" : "")}");
        }

        return new(shape, bytes <= task.CacheBytes, task.SkipBadImages, task.Group, isDivided: Owners is not null) { Earlier = task.Kept };
    }

    /// <summary>
    /// Leaves no image on both sides. Where the validation images were drawn from <paramref name="drawnFrom"/>, the copies of an image
    /// follow the first one; otherwise they leave the training split.
    /// </summary>
    private (ScannedImage[] Training, ScannedImage[] Validation) Separate(
        ScannedImage[] training, ScannedImage[] validation, ScannedImage[] test, ScannedImage[]? drawnFrom)
    {
        HashSet<long> tested = [.. test.Select(static image => image.Hash)], trained = [.. training.Select(static image => image.Hash)];
        ScannedImage[] leaked = [.. validation.Concat(test).Where(image => trained.Contains(image.Hash))];
        if (leaked.Length == 0) return (training, validation);

        HashSet<long> held =
            [.. (drawnFrom?.DistinctBy(static image => image.Hash).Intersect(validation) ?? validation).Select(static image => image.Hash)];
        ScannedImage[] kept = [.. (drawnFrom ?? training).Where(image => !held.Contains(image.Hash) && !tested.Contains(image.Hash))];
        ScannedImage[] apart = drawnFrom is null ? validation : [.. drawnFrom.Where(image => held.Contains(image.Hash))];
        string found = $"{Plural.Count(leaked.Length, "held-out image")}, such as {leaked[0].Entry.Path}, "
            + $"{Plural.Choose(leaked.Length, "has", "have")} copies among the training images";
        if (apart.Length > 0 && Labels(kept) == Labels(training))
        {
            notices.Add(NoticeCode.Duplicates,
                $"{found}; the copies {(drawnFrom is null ? "are not trained on" : "are kept on one side of the split")}");
            return (kept, apart);
        }

        notices.Add(NoticeCode.DuplicateLeakage,
            $"{found}, and too few images differ to keep them apart, so the score is too good: add other images");
        return (training, validation);

        static int Labels(ScannedImage[] images) => images.DistinctBy(static image => image.Entry.Label).Count();
    }
}
