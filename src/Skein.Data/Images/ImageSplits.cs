using System.Text.RegularExpressions;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;

namespace Skein.Data.Images;

/// <summary>The listed images of a job, by split. Nothing is decoded.</summary>
/// <remarks>Scans beside the PNG or JPEG files that were exported from them are left out, unless they are named <c>.dcm</c>.</remarks>
internal sealed partial class ImageSplits
{
    public const string Unlabeled = "it has no labels; skein predict classifies such images";

    // Fewer pictures among DICOM files are previews.
    private const int MaxSlicesPerExport = 2;

    /// <exception cref="InvalidDataException">There is nothing to train on, or the images are for segmentation.</exception>
    public ImageSplits(string path, ImageTask task, List<Notice> notices)
    {
        TableReading? reading = task.Initial?.Preprocessing.Reading;
        IReadOnlyList<ImageEntry> listed = Open(path, isTest: false);
        Reading = reading;
        SplitSources<ImageEntry> sources = CreateSources(notices.Add);
        ImageEntry[]? testData = task.TestData is null ? null : sources.ChooseScored(Open(task.TestData, isTest: true));
        sources = sources with
        {
            PlaceOf = task.Rules.ChecksImageSplits ? static image => FullPath(image.Path) : null,
            FindDefect = images => IsForPrediction(images, listed) ? Unlabeled : null,
        };
        (Training, Validation, Test) = sources.Choose(listed, testData, task.ValidationSplit);
        if (Training.Length == 0)
        {
            throw new InvalidDataException($"{path} has validation and test images, but no training split: name the folder to train on");
        }

        Name = Training[0].SplitFolder ?? path;
        if (task.Rules.ChecksImageSplits) RemoveMasks(task, notices.Add);
        bool lacksGroups = Array.TrueForAll(Training, static image => image.Group == CellKeys.Missing);
        if (task is { GroupColumn: { } column, Table: null } && lacksGroups && !ImageGroups.NeedsPatients(Training, column))
        {
            throw ImageGroups.RefuseAbsent(column, Name, mayBeInherited: task.Initial is not null);
        }

        IReadOnlyList<ImageEntry> Open(string data, bool isTest)
        {
            if (task.Table is not { } table || !ImageTable.IsOne(data))
            {
                IReadOnlyList<ImageEntry> files = ImageSet.Open(data, task.GroupColumn, task.Rules, notices.Add);
                ReleasedScanSkipping.Mark(files, task);
                return RemoveSources(files, notices.Add);
            }

            ImageTable listing = table with { MayLackGroups = isTest };
            (List<ImageEntry> images, reading) = listing.Read(data, reading, notices.Add);
            ReleasedScanSkipping.Mark(images, task);
            return images;
        }
    }

    /// <summary>The path of the training images.</summary>
    public string Name { get; }

    /// <summary>How the table of training images was read; null if there has been none.</summary>
    public TableReading? Reading { get; }

    public ImageEntry[] Training { get; private set; }

    /// <summary>Empty if the validation images are to be drawn from the training images.</summary>
    public ImageEntry[] Validation { get; private set; }

    /// <summary>Empty if there are none.</summary>
    public ImageEntry[] Test { get; private set; }

    /// <inheritdoc cref="ImageShares.Assign"/>
    public void Assign(ImageTask task)
    {
        Training = ImageShares.Assign(Training, Name, task.Group);
        Validation = ImageShares.Assign(Validation, "the validation split", task.Group);
        Test = ImageShares.Assign(Test, task.TestData ?? "the test split", task.Group);
    }

    /// <summary>Leaves out the scouts, screens and reports of an archive's export. Collective, after <see cref="Assign"/>.</summary>
    public void RemoveExtras(ImageTask task, Action<Notice> notify)
    {
        ArchiveExport.Identify([.. Training, .. Validation, .. Test], task.Group);
        if (!task.Rules.LeavesOutScouts) return;
        if (task.IsolatesImages) Array.ForEach([Training, Validation, Test], ArchiveExport.CheckIsolation);
        Training = ArchiveExport.RemoveExtras(Training, notify, task.Group);
        Validation = ArchiveExport.RemoveExtras(Validation, notify, task.Group);
        Test = ArchiveExport.RemoveExtras(Test, notify, task.Group);
    }

    /// <summary>Returns a warning if the classes seem to be splits, or null.</summary>
    public static string? WarnOfClasses(ImageEntry[] training)
    {
        var named = training.Where(static image => image is { Split: null, Label: not null })
            .Where(static image => SplitNames.Parse(image.Label!) is (not null, "")).DistinctBy(static image => image.Label)
            .ToList();
        return named.Count > 1 || (named is [var one] && Path.GetFileName(Path.GetDirectoryName(one.Path)) != one.Label)
            ? $"the class '{named[0].Label}' has the name of a split: if it is one, give each class a folder inside it, and train on that"
            : null;
    }

    /// <summary>Returns the images to score of a set that may have splits and masks.</summary>
    public static ImageEntry[] ChooseScored(IReadOnlyList<ImageEntry> listed, Action<Notice> notify) =>
        ImageMasks.Remove(CreateSources(notify).ChooseScored(RemoveSources(listed, notify)), notify);

    /// <summary>Returns a text that is the same for the relative and the absolute path of a file.</summary>
    public static string FullPath(string path) => ObjectStore.Of(path) is null ? Path.GetFullPath(path) : path;

    /// <summary>Returns whether a name is a word for images, such as <c>scans</c>.</summary>
    public static bool NamesPictures(string name) => Pictures().IsMatch(name);

    /// <summary>Returns whether a folder's name, such as <c>images</c> or <c>train</c>, only says what kind of files it holds.</summary>
    public static bool IsGenericFolder(string name) => Pictures().IsMatch(name) || SplitNames.Parse(name) is (not null, "");

    /// <summary>Refuses labels that are the folders of splits, or of images and their masks.</summary>
    /// <exception cref="InvalidDataException">They are.</exception>
    public static void RefuseFolders(string name, string[] labels)
    {
        RowRole?[] splits = Array.ConvertAll(labels, static label => SplitNames.Parse(label) is (var split, "") ? split : null);
        if (splits.Length > 1 && splits.Contains(RowRole.Training) && splits.All(static split => split is not null))
        {
            throw new InvalidDataException(
                $"{name} has the splits '{labels[0]}' and '{labels[1]}', but no classes: give each class a folder inside them, or train "
                + "on a table of the images and their labels, with --target");
        }

        if (Array.Find(labels, Masks().IsMatch) is { } masks && Array.Find(labels, Pictures().IsMatch) is { } pictures)
        {
            throw new InvalidDataException(
                $"{name} has the folders '{pictures}' and '{masks}', as data for segmentation does: "
                + "pass --task segmentation, or rename these two if they are classes");
        }
    }

    /// <summary>Leaves out the scans that the other images of their class seem to have been exported from.</summary>
    public static IReadOnlyList<ImageEntry> RemoveSources(IReadOnlyList<ImageEntry> images, Action<Notice> notify)
    {
        if (images.All(static image => ScanNames.IsNifti(image.Path))) return images;
        ImageEntry[] sources = [.. images.GroupBy(static image => image.Label).SelectMany(FindSources)];
        if (sources is []) return images;
        string kind = sources[0].IsDicom ? "DICOM file" : "NIfTI file";
        string remedy = sources[0].IsDicom ? ": to use them too, name them .dcm" : "";
        notify.Invoke(NoticeCode.UnusedRows,
            $"left out {Plural.Count(sources.Length, kind)} beside the other images, such as {sources[0].Path}{remedy}");
        return [.. images.Except(sources)];
    }

    private static IEnumerable<ImageEntry> FindSources(IGrouping<string?, ImageEntry> ofClass)
    {
        int pictures = ofClass.Count(static image => !ScanNames.IsScan(image.Path));
        int slices = ofClass.Count(static image => image.IsDicom);
        bool hasExports = pictures * MaxSlicesPerExport >= slices;
        bool hasOthers = ofClass.Key is null || pictures + slices > 0;
        return ofClass.Where(image => ReleasedImageNames.Ignores(image.Path) && (image.IsDicom ? hasExports : hasOthers));
    }

    private static SplitSources<ImageEntry> CreateSources(Action<Notice> notify) =>
        new(static image => image.Split, static images => SplitNames.Describe(images[0].Path, images.Length, "image"), notify)
        {
            FindDefect = static images => images.Any(static image => image.Label is not null) ? null : Unlabeled,
        };

    // Competitions ship their test images in a flat folder, or in a single one such as "unknown".
    private static bool IsForPrediction(ImageEntry[] heldOut, IReadOnlyList<ImageEntry> all)
    {
        if (heldOut.DistinctBy(static image => image.Label).ToArray() is not [{ Label: var label }]) return false;
        IEnumerable<string?> classes = all.Where(static image => image.Split is null or RowRole.Training).Select(static one => one.Label);
        return label is null || !classes.Contains(label, StringComparer.OrdinalIgnoreCase);
    }

    private void RemoveMasks(ImageTask task, Action<Notice> notify)
    {
        if (task.Table is null) RefuseFolders(Name, [.. Training.Select(static image => image.Label).OfType<string>().Distinct()]);
        if (!task.Rules.SharesHoldOut)
        {
            Training = ImageMasks.RemoveSuffixed(Training, notify);
            return;
        }

        Training = ImageMasks.Remove(Training, notify);
        Validation = ImageMasks.Remove(Validation, notify);
        Test = ImageMasks.Remove(Test, notify);
    }

    [GeneratedRegex("mask|label|annot|ground.?truth|segment|trimap|^gt$|^segs?$", RegexOptions.IgnoreCase)]
    private static partial Regex Masks();

    [GeneratedRegex(
        @"^((train|training|jpeg|png|original|raw|rgb|input)[ _-]?)?(image|img|frame|photo|scan|input|original)s?(tr)?$",
        RegexOptions.IgnoreCase)]
    private static partial Regex Pictures();
}
