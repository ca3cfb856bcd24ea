using Skein.Data.Images;
using Skein.Data.Preprocessing;

namespace Skein.Data.Segmentation;

/// <summary>Lists the images and masks of a job, by split. It calls no other rank.</summary>
internal static class MaskedImages
{
    private const string Layouts = "put images/ beside masks/, imagesTr/ beside labelsTr/, or NAME_mask.png beside NAME.png";

    /// <summary>Returns the images of each split, and the name of their groups or null.</summary>
    /// <exception cref="FileNotFoundException">A path matches no image.</exception>
    /// <exception cref="InvalidDataException">An image has no mask.</exception>
    public static (SplitSides<MaskedImage> Sides, string? GroupColumn) List(string path, ImageTask task, List<Notice> notices)
    {
        MaskedImage[] listed = Open(path, task.SkipBadImages, notices.Add);
        MaskedImage[]? testData = task.TestData is null ? null : ListScored(task.TestData, task.SkipBadImages, notices.Add);
        SplitSides<MaskedImage> sides = CreateSources(notices.Add).Choose(listed, testData, task.ValidationSplit);
        if (sides.Training is []) throw new InvalidDataException($"{path} has no training split with masks: name the folder to train on");
        ImageEntry[] all = ListEntries([.. sides.Training, .. sides.Validation, .. sides.Test]);
        return (sides, AssignGroups(all, task.GroupColumn, notices.Add));
    }

    /// <summary>Returns the images to score of a set that may have splits.</summary>
    /// <inheritdoc cref="List" path="/exception"/>
    public static MaskedImage[] ListScored(string path, bool skipBad, Action<Notice> notify) =>
        CreateSources(notify).ChooseScored(Open(path, skipBad, notify));

    /// <summary>Gives listed images the groups of <c>--group-column</c> or the default ones, and returns their name or null.</summary>
    public static string? AssignGroups(ImageEntry[] images, string? column, Action<Notice> notify)
    {
        // Subfolders, such as those of a patient's series, must not pass for patients.
        if (column == ImageGroups.Patient) Array.ForEach(images, static image => image.Group = CellKeys.Missing);
        return ImageGroups.AssignPatients(images, column, notify);
    }

    public static ImageEntry[] ListEntries(MaskedImage[] images) => Array.ConvertAll(images, static image => image.Image);

    private static MaskedImage[] Open(string path, bool skipBad, Action<Notice> notify)
    {
        var folder = new MaskFolder(path);
        MaskedImage[] masked = Array.FindAll(folder.Images, HasMask);
        if (masked is [])
        {
            string first = folder.FindUnmasked(folder.Images[0].Image).Path;
            throw new InvalidDataException($"no image in {path}, such as {first}, has a mask: {Layouts}, and pass the folder with both");
        }

        if (masked.GroupBy(static image => image.Masks[0]).FirstOrDefault(static users => users.Count() > 1) is { } shared)
        {
            throw new InvalidDataException(
                $"the mask {shared.Key.Path} fits both {shared.First().Image.Path} and {shared.Last().Image.Path}: give each its own");
        }

        foreach (ImageEntry image in ListEntries(folder.Images))
        {
            image.Split = MaskLayout.FindSplit(folder.GetName(image));
            image.Group = CellKeys.Hash(MaskLayout.FindSubfolder(folder.GetName(image)));
        }

        foreach (IGrouping<RowRole?, MaskedImage> split in folder.Images.GroupBy(static image => image.Image.Split))
        {
            if (split.Key == RowRole.Test && !split.Any(HasMask)) notify(SplitNames.NoteUnused(Describe([.. split]), "it has no masks"));
            else ReportMissing([.. split.Where(static image => !HasMask(image))], folder, skipBad, notify);
        }

        if (folder.UnpairedMasks is [var unpaired, ..] all)
        {
            notify(SplitNames.NoteUnused(SplitNames.Describe(unpaired.Path, all.Length, "mask"), "no image has that name"));
        }

        return masked;
    }

    private static void ReportMissing(MaskedImage[] unmasked, MaskFolder folder, bool skipBad, Action<Notice> notify)
    {
        if (unmasked is []) return;
        string first = folder.FindUnmasked(unmasked[0].Image).Path;
        if (skipBad)
        {
            notify.Invoke(NoticeCode.BadRows, $"skipped {Plural.Count(unmasked.Length, "image")} without a mask, such as {first}");
            return;
        }

        string others = unmasked.Length > 1 ? $", like {Plural.Count(unmasked.Length - 1, "other image")}" : "";
        string modality = first.Contains("_0001.nii", StringComparison.Ordinal) ? "; a model reads only one modality of a case" : "";
        throw new InvalidDataException(
            $"{first} has no mask{others}: add one of the same name (all zeros if it shows nothing), or pass --skip-bad-rows{modality}");
    }

    private static bool HasMask(MaskedImage image) => image.Masks.Length > 0;

    private static string Describe(MaskedImage[] images) => SplitNames.Describe(images[0].Image.Path, images.Length, "image");

    private static SplitSources<MaskedImage> CreateSources(Action<Notice> notify) =>
        new(static image => image.Image.Split ?? RowRole.Training, Describe, notify)
        {
            PlaceOf = static image => ImageSplits.FullPath(image.Image.Path),
        };
}
