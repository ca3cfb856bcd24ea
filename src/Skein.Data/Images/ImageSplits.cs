using System.Text.RegularExpressions;

namespace Skein.Data.Images;

/// <summary>The listed images of a job, by split. Nothing is decoded.</summary>
internal sealed partial class ImageSplits
{
    /// <exception cref="InvalidDataException">There is nothing to train on, or the images are for segmentation.</exception>
    public ImageSplits(string path, ImageTask task, List<string> notices)
    {
        ILookup<ImageSplit, ImageEntry> parts = Open(path).ToLookup(static image => image.Split);
        Training = parts.Count == 1 ? [.. parts.Single()] : [.. parts[ImageSplit.Training], .. parts[ImageSplit.None]];
        if (Training.Length == 0)
        {
            throw new InvalidDataException($"{path} has validation and test images, but no training split: name the folder to train on");
        }

        Name = Training[0].SplitFolder ?? path;
        NoteUnused([.. parts[ImageSplit.Other]], "they lie beside the splits");
        Validation = HeldOut(ImageSplit.Validation, task.ValidationSplit is null ? null : "--validation-split was given");
        Test = HeldOut(ImageSplit.Test, task.TestData is null ? null : "--test-data was given");
        if (task.TestData is not null) Test = [.. ImageSet.Of(Open(task.TestData), ImageSplit.Test, notices.Add)];
        if (task.HasFirstRules) return;

        HashSet<string> tested = [.. Test.Select(static image => FullPath(image.Path))];
        if (task.TestData is not null) Validation = [.. Validation.Where(image => !tested.Contains(FullPath(image.Path)))];
        Training = Without(Training, image => tested.Contains(FullPath(image.Path)), "they are the test data");
        if (Training.Length == 0) throw new InvalidDataException($"every image of {Name} is also test data: pass other --test-data");
        RefuseMasks();
        HashSet<string> stems = [.. Training.Select(static image => Path.ChangeExtension(image.Path, null))];
        Training = Without(
            Training, image => MaskSuffix().Match(image.Path) is { Success: true } mask && stems.Contains(image.Path[..mask.Index]),
            "they are the masks of other images");

        IReadOnlyList<ImageEntry> Open(string data) => task.Table is { } table && ImageTable.IsOne(data)
            ? table.Read(data, notices.Add)
            : ImageSet.Open(data);

        ImageEntry[] HeldOut(ImageSplit split, string? replaced)
        {
            ImageEntry[] images = parts.Count == 1 ? [] : [.. parts[split]];
            HashSet<string?> classes = new(Training.Select(static image => image.Label), StringComparer.OrdinalIgnoreCase);
            // Competitions ship their test images in a flat folder, or in a single one such as "unknown".
            bool isUnlabeled = images.DistinctBy(static image => image.Label).ToArray() is [{ Label: var label }]
                && (label is null || !classes.Contains(label));
            if ((replaced ?? (isUnlabeled ? "they have no labels; skein predict classifies them" : null)) is not { } reason) return images;
            NoteUnused(images, reason);
            return [];
        }

        ImageEntry[] Without(ImageEntry[] images, Func<ImageEntry, bool> isLeftOut, string reason)
        {
            ILookup<bool, ImageEntry> sides = images.ToLookup(isLeftOut);
            if (sides[true].Any()) notices.Add($"{Some([.. sides[true]])}, are not trained on: {reason}");
            return [.. sides[false]];
        }

        void NoteUnused(ImageEntry[] images, string reason)
        {
            if (images.Length > 0) notices.Add($"{Some(images)}, are not used: {reason}");
        }
    }

    /// <summary>The path of the training images.</summary>
    public string Name { get; }

    public ImageEntry[] Training { get; }

    /// <summary>Empty if the validation images are to be drawn from the training images.</summary>
    public ImageEntry[] Validation { get; }

    /// <summary>Empty if there are none.</summary>
    public ImageEntry[] Test { get; }

    /// <summary>Returns a warning if the classes seem to be splits, or null.</summary>
    public string? WarnOfClasses()
    {
        var named = Training.Where(static image => image is { Split: ImageSplit.None, Label: not null })
            .Where(static image => ImageLayout.Parse(image.Label!) is (not ImageSplit.None, "")).DistinctBy(static image => image.Label)
            .ToList();
        return named.Count > 1 || (named is [var one] && Path.GetFileName(Path.GetDirectoryName(one.Path)) != one.Label)
            ? $"the class '{named[0].Label}' has the name of a split: if it is one, give each class a folder inside it, and train on that"
            : null;
    }

    private static string Some(ImageEntry[] images) => $"{images.Length:N0} image(s), such as {images[0].Path}";

    private static string FullPath(string path) => ObjectStore.Of(path) is null ? Path.GetFullPath(path) : path;

    private void RefuseMasks()
    {
        string[] labels = [.. Training.Select(static image => image.Label).OfType<string>().Distinct()];
        if (Array.Find(labels, Masks().IsMatch) is { } masks && Array.Find(labels, Pictures().IsMatch) is { } pictures)
        {
            throw new InvalidDataException(
                $"{Name} has the folders '{pictures}' and '{masks}', as data for segmentation does, but Skein only classifies images: "
                + "give each class one folder, or rename these two if they are classes");
        }
    }

    [GeneratedRegex("mask|label|annot|ground.?truth|segment|trimap|^gt$|^segs?$", RegexOptions.IgnoreCase)]
    private static partial Regex Masks();

    [GeneratedRegex(
        @"^((train|training|jpeg|png|original|raw|rgb|input)[ _-]?)?(image|img|frame|photo|scan|input|original)s?(tr)?$",
        RegexOptions.IgnoreCase)]
    private static partial Regex Pictures();

    [GeneratedRegex(@"[ _.-](mask|seg|segmentation|gt)(_[0-9]+)?\.\w+$", RegexOptions.IgnoreCase)]
    private static partial Regex MaskSuffix();
}
