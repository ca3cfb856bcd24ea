using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Data.Images;

/// <summary>
/// Labeled images, checked and split for training. Every image is decoded once, so that a bad one is found before training starts. The
/// training images are ordered by class, so the result does not depend on how they are stored. Immutable.
/// </summary>
public sealed class PreparedImages
{
    private const int UsualSide = 96, SmallestImageNetSide = 64, ImageNetSide = 224, MeasuredImages = 201;

    private readonly List<string> notices = [];

    /// <summary>Reads the images, chooses the model's input shape, and fits the preprocessing on the training split.</summary>
    /// <param name="path">As for <see cref="ImageSet.Open"/>. Folders named train, val and test are used as those splits.</param>
    /// <param name="task">Null for the defaults.</param>
    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">An image is bad or has no label, or there are too few images or classes.</exception>
    public PreparedImages(string path, ImageTask? task = null)
    {
        task ??= new();
        if (task.Size is < 1 or > ImagePreprocessing.MaxSide)
        {
            throw new ArgumentException($"the image size is {task.Size}: it must be from 1 to {ImagePreprocessing.MaxSide}");
        }

        (Name, string? validationPath, string? testPath) = ImageSet.FindSplits(path) ?? (path, null, null);
        (validationPath, testPath) = (task.ValidationSplit is null ? validationPath : null, task.TestData ?? testPath);
        IReadOnlyList<ImageEntry>[] listed =
            [.. new[] { Name, validationPath, testPath }.Select(static p => p is null ? [] : ImageSet.Open(p))];
        ImagePreprocessing? kept = task.Initial?.Preprocessing;
        ImageShape shape = kept is not null ? kept.Shape with { Channels = 3 } : ChooseShape(listed[0], task.Size, task.MatchesImageNet);
        bool keep = listed.Sum(static images => (long)images.Count) * shape.Length <= task.CacheBytes;
        task.Group.CheckSame(
            path, $"{string.Join(" + ", listed.Select(static images => images.Count).Where(static count => count > 0))} images of {shape}");
        var scan = new ImageScan(shape, keep, task.SkipBadImages, task.Group);
        ScannedImage[] all = scan.Run(listed[0], notices);

        (string Label, long Rows)[] classes = TargetFit.Classes(all.CountBy(static image => image.Entry.Label!).ToDictionary(
            static entry => entry.Key, static entry => (long)entry.Value));
        if (classes.Length < (kept is null ? 2 : 1))
        {
            throw new InvalidDataException($"{Name} has {classes.Length} class(es), and needs two or more: use one folder for each class");
        }

        (Target target, long[] classRows) = TargetFit.Of("label", classes, task.Initial?.Target, task.PositiveLabel, notices);
        Func<string, int> classOf = new TargetReader(target).ClassOf;
        all = [.. all.OrderBy(image => classOf(image.Entry.Label!))];
        (ScannedImage[] training, ScannedImage[] validation) = validationPath is null
            ? ValidationSplit.Of(classRows, task.ValidationSplit, testPath is not null, task.Seed)
                .Divide(all, image => classOf(image.Entry.Label!), Name)
            : (all, HeldOut(listed[1], validationPath));
        if (validation.Length == 0) throw new InvalidDataException($"{Name} has one image per class, too few to hold any out: add images");

        Preprocessing = kept ?? (task.MatchesImageNet ? ImagePreprocessing.ForImageNet(shape) : Fit(training, shape));
        Training = new(training, Preprocessing.Shape, classOf);
        Validation = new(validation, Preprocessing.Shape, classOf);
        Test = testPath is null ? null : new(HeldOut(listed[2], testPath), Preprocessing.Shape, classOf);
        long[] counts = ValidationSplit.CountClasses(Training.Classes.Select(static label => (double)label), target.Width);
        Target = target with { Shares = [.. counts.Select(count => (double)count / training.Length)] };

        ScannedImage[] HeldOut(IReadOnlyList<ImageEntry> images, string name)
        {
            ScannedImage[] scanned = scan.Run(images, notices);
            return scanned.FirstOrDefault(image => classOf(image.Entry.Label!) < 0) is { Entry: var unknown }
                ? throw new InvalidDataException($"{unknown.Path} has the class '{unknown.Label}', which {Name} lacks: rename or remove it")
                : scanned.Length > 0 ? scanned : throw new InvalidDataException($"{name} has no labeled image that can be decoded");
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

    /// <summary>The test images, or null.</summary>
    public LabeledImages? Test { get; }

    /// <summary>Decisions that the user should be shown, such as skipped images.</summary>
    public IReadOnlyList<string> Notices => notices;

    private static ImagePreprocessing Fit(ScannedImage[] images, ImageShape shape)
    {
        shape = shape with { Channels = images.All(static image => image.IsGray) ? 1 : 3 };
        double pixels = (double)images.Length * shape.Height * shape.Width;
        double[] mean = [.. Enumerable.Range(0, shape.Channels).Select(channel => Mean(channel) / 255)];
        IEnumerable<double> variances = mean.Select((value, channel) => (Mean(3 + channel) / (255 * 255)) - (value * value));
        return new(shape, mean, [.. variances.Select(static variance => Math.Sqrt(Math.Max(variance, 1e-4)))]);

        double Mean(int sum) => images.Sum(image => image.Sums[sum]) / pixels;
    }

    private ImageShape ChooseShape(IReadOnlyList<ImageEntry> images, int? side, bool matchesImageNet)
    {
        var sizes = new List<(int Height, int Width)>();
        for (int i = 0; i < images.Count; i += Math.Max(1, images.Count / MeasuredImages))
        {
            try
            {
                sizes.Add(images[i].Measure());
            }
            catch (InvalidDataException)
            {
                // The scan refuses or counts it.
            }
        }

        (int height, int width) =
            sizes.Count == 0 ? (1, 1) : sizes.OrderBy(static size => (double)size.Width / size.Height).ToArray()[sizes.Count / 2];
        int median = sizes.Select(static size => Math.Max(size.Height, size.Width)).Order().ElementAtOrDefault(sizes.Count / 2);
        int usual = matchesImageNet ? Math.Clamp(median, SmallestImageNetSide, ImageNetSide) : Math.Clamp(median, 1, UsualSide);
        double scale = (double)(side ?? usual) / Math.Max(height, width);
        var shape = new ImageShape(Math.Max(1, (int)Math.Round(height * scale)), Math.Max(1, (int)Math.Round(width * scale)), 3);
        if (sizes.Any(size => size != (shape.Height, shape.Width)))
        {
            notices.Add($"images are resized to {shape.Width}×{shape.Height}{(side is null ? "; --image-size changes that" : "")}");
        }

        return shape;
    }
}
