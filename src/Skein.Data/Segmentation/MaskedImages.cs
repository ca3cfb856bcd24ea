using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Migrations;
using Skein.Data.Segmentation.Layouts;

namespace Skein.Data.Segmentation;

/// <summary>Lists the images and masks of a job, by split. It calls no other rank.</summary>
internal static class MaskedImages
{
    private const string Layouts =
        "put images/ beside masks/ or a COCO file, imagesTr/ beside labelsTr/, or NAME_mask.png beside NAME.png";

    /// <summary>Returns the images of each split, and the name of their groups or null.</summary>
    /// <exception cref="FileNotFoundException">A path matches no image.</exception>
    /// <exception cref="InvalidDataException">An image has no mask, or the classes or channels contradict the model.</exception>
    public static (SplitSides<MaskedImage> Sides, string? GroupColumn) List(
        string path, ImageTask task, List<Notice> notices, SegmenterSpec? model = null)
    {
        var request = new MaskRequest(notices.Add)
        {
            Rules = task.Rules,
            SkipBad = task.SkipBadImages,
            IsolatesImages = task.IsolatesImages,
            Model = model,
            HoldsOutVaFolders = task.HoldsOutVaFolders,
        };
        MaskedImage[] listed = Open(path, request);
        var names = request.Names.UnionBy(MaskNames.Merge(listed), static name => name.Key);
        request = request with { Names = names.ToDictionary() };
        MaskedImage[]? testData = task.TestData is null ? null : ListScored(task.TestData, request);
        SplitSides<MaskedImage> sides = CreateSources(notices.Add).Choose(listed, testData, task.ValidationSplit);
        if (sides.Training is []) throw new InvalidDataException($"{path} has no training split with masks: name the folder to train on");
        ImageEntry[] all = ListEntries(sides.Join());
        ReleasedCodecSkipping.Mark(all, task);
        return (sides, AssignGroups(all, task.GroupColumn, notices.Add));
    }

    /// <summary>Returns the images to score of a set that may have splits.</summary>
    /// <inheritdoc cref="List" path="/exception"/>
    public static MaskedImage[] ListScored(string path, bool skipBad, Action<Notice> notify, SegmenterSpec? model = null) =>
        ListScored(path, new(notify) { SkipBad = skipBad, Model = model });

    /// <summary>Gives listed images the groups of <c>--group-column</c> or the default ones, and returns their name or null.</summary>
    public static string? AssignGroups(ImageEntry[] images, string? column, Action<Notice> notify)
    {
        // Subfolders, such as those of a patient's series, must not pass for patients.
        if (column == ImageGroups.Patient) Array.ForEach(images, static image => image.Group = CellKeys.Missing);
        return ImageGroups.AssignPatients(images, column, notify);
    }

    public static ImageEntry[] ListEntries(MaskedImage[] images) => Array.ConvertAll(images, static image => image.Image);

    private static MaskedImage[] ListScored(string path, MaskRequest request) =>
        CreateSources(request.Notify).ChooseScored(Open(path, request));

    private static MaskedImage[] Open(string path, MaskRequest request)
    {
        MaskFolder? folder = AnnotatedFolder.IsDatasetFile(path) ? null : new(path, request);
        bool mayBeCoco = folder?.Others.Names.Any(static name => name.EndsWith(".json", StringComparison.OrdinalIgnoreCase)) != false;
        MaskedImage[] images = [];
        if (folder?.Images.Any(HasMask) == true) images = ListFolder(folder, request);
        else if (mayBeCoco) images = CocoMasks.List(path, request);
        if (images is [])
        {
            string example = folder is null ? "" : $", such as {folder.FindUnmasked(folder.Images[0].Image).Path},";
            throw new InvalidDataException($"no image in {path}{example} has a mask: {Layouts}, and pass the folder with both");
        }

        foreach (MaskNames file in MaskNames.Collect(images)) file.Check(request.Names, "the model");
        ScanModalities? modalities = request.Model?.Modalities ?? (request.Rules.ReadsMaskLayouts ? null : ScanModalities.One);
        return modalities?.Require(images) ?? images;
    }

    private static MaskedImage[] ListFolder(MaskFolder folder, MaskRequest request)
    {
        foreach (ImageEntry image in ListEntries(folder.Images))
        {
            image.Split = MaskLayout.FindSplit(folder.GetName(image));
            image.Group = CellKeys.Hash(MaskLayout.FindSubfolder(folder.GetName(image)));
        }

        HoldOutVaFolders(folder, request);
        Action<Notice> notify = request.Notify;
        MaskedImage[] images = folder.Images;
        if (request.Rules.ReadsMaskLayouts)
        {
            images = SeriesMasks.RemoveOthers(images, notify);
            images = MaskLists.Apply(images, folder, request);
        }

        MaskedImage[] masked = Array.FindAll(images, HasMask);
        if (masked.GroupBy(static image => image.Masks[0]).FirstOrDefault(static users => users.Count() > 1) is { } shared)
        {
            string remedy = shared.First().Image.Parts is null ? "give each its own" : "name it after the folder of its series";
            throw new InvalidDataException(
                $"the mask {shared.Key.Path} fits both {shared.First().Image.Path} and {shared.Last().Image.Path}: {remedy}");
        }

        foreach (IGrouping<RowRole?, MaskedImage> split in images.GroupBy(static image => image.Image.Split))
        {
            if (split.Key == RowRole.Test && !split.Any(HasMask)) notify(SplitNames.NoteUnused(Describe([.. split]), "it has no masks"));
            else ReportMissing([.. split.Where(static image => !HasMask(image))], folder, request.SkipBad, notify);
        }

        UnusedFiles.Note(folder.UnpairedMasks, "named like masks, but no image has that name", notify);
        MaskNames[] names = MaskNames.Read(folder.Others, request.Rules);
        folder.Others.NoteUnused(notify);
        return Array.ConvertAll(masked, image => image with { Names = names });
    }

    private static void HoldOutVaFolders(MaskFolder folder, MaskRequest request)
    {
        ImageEntry[] images = ListEntries(folder.Images);
        ImageEntry[] named = Array.FindAll(images, image => image.Split is null && MaskLayout.IsInVaFolder(folder.GetName(image)));
        if (named is [] || named.Length == images.Length) return;
        if (request.HoldsOutVaFolders())
        {
            Array.ForEach(named, static image => image.Split = RowRole.Validation);
            return;
        }

        request.Notify.Invoke(NoticeCode.HeldOutRows,
            $"this job does not hold out {SplitNames.Describe(named[0].Path, named.Length, "image")}; a new one does if the names of "
            + "their folders end in Val instead of Va");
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

        RefuseFurtherChannel(unmasked[0].Image, folder);
        string others = unmasked.Length > 1 ? $", like {Plural.Count(unmasked.Length - 1, "other image")}" : "";
        throw new InvalidDataException(
            $"{first} has no mask{others}: add one of the same name (all zeros if it shows nothing), or pass --skip-bad-rows");
    }

    // For a model of one channel, each of nnU-Net's files is an image, and only a case's first finds the mask.
    private static void RefuseFurtherChannel(ImageEntry unmasked, MaskFolder folder)
    {
        IEnumerable<ImageEntry> withoutOwnMask = ListEntries(folder.Images).Where(static image => !image.IsChosen);
        ImageEntry[]? channels = ChannelFiles.Find(withoutOwnMask).FirstOrDefault(files => files.Skip(1).Contains(unmasked));
        if (channels is null) return;
        throw new InvalidDataException(
            $"the case of {channels[0].Path} has {channels.Length} channels, but the model reads 1: keep only the channel that it has "
            + $"learned, as NAME{ChannelFiles.FirstSuffix}, or train a new model on all");
    }

    private static bool HasMask(MaskedImage image) => image.Masks.Length > 0;

    private static string Describe(MaskedImage[] images) => SplitNames.Describe(images[0].Image.Path, images.Length, "image");

    private static SplitSources<MaskedImage> CreateSources(Action<Notice> notify) =>
        new(static image => image.Image.Split ?? RowRole.Training, Describe, notify)
        {
            PlaceOf = static image => ImageSplits.FullPath(image.Image.Path),
        };
}
