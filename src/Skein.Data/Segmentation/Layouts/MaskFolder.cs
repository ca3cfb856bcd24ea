using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;
using Skein.Data.Tables;
using Skein.Preprocessing.Video;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>The images below one path, each with its mask if it has one. Only the headers of DICOM files are read.</summary>
internal sealed class MaskFolder
{
    private readonly Dictionary<ImageEntry, string> names = [];
    private readonly ILookup<string, ImageEntry> masks;
    private readonly MaskRequest request;

    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">It has shards, or an image has several masks.</exception>
    public MaskFolder(string path, MaskRequest request)
    {
        (RemoteFiles? remote, string root, string[] listed, string[] others) = ImageSet.ListAll(path);
        Others = new(remote, root, others);
        this.request = request;
        if (listed is []) throw new FileNotFoundException($"{path} has no images or scans{ClipNames.AdviseOn(path)}", path);
        foreach (string name in listed)
        {
            ImageEntry file = remote is null ? new(LocalFiles.Join(root, name), label: null) : new(remote.Describe(name), label: null);
            if (TarShard.IsShard(file.Path)) throw new InvalidDataException($"segmentation reads no shards: unpack {file.Path}");
            names[file] = name == "" ? Path.GetFileName(root) : name;
        }

        var layout = new MaskLayout([.. names.Values]);
        ILookup<bool, ImageEntry> areMasks = Files.ToLookup(file => layout.IsMask(names[file]));
        masks = areMasks[true].ToLookup(FindSubject);
        Images = Array.ConvertAll(JoinCases([.. areMasks[false]]), image => new MaskedImage(image, FindMasks(image)));
        IEnumerable<ImageEntry> unpaired = areMasks[true].Except(Images.SelectMany(static image => image.Masks));
        ILookup<bool, ImageEntry> areInstances = unpaired.ToLookup(mask => MaskLayout.MarksInstances(names[mask]));
        UnusedFiles.Note(areInstances[true], "masks of instances, not of classes", request.Notify);
        UnpairedMasks = [.. areInstances[false]];
    }

    public IEnumerable<ImageEntry> Files => names.Keys;

    public SideFiles Others { get; }

    public MaskedImage[] Images { get; }

    /// <summary>The files that are named like masks, but belong to no image.</summary>
    public ImageEntry[] UnpairedMasks { get; }

    /// <summary>Returns the path of a file, or of the first file of a series, relative to the folder and joined by '/'.</summary>
    public string GetName(ImageEntry image) => names[image.Parts?[0] ?? image];

    /// <summary>Returns the same without an extension or a channel's number; for a series, its folder.</summary>
    public string GetCaseName(ImageEntry image)
    {
        if (image.Parts is not null) return FileListing.FolderOf(GetName(image));
        string stem = ImageSet.RemoveExtension(GetName(image));
        return image.FurtherChannels is [] ? stem : stem[..^ChannelFiles.FirstSuffix.Length];
    }

    /// <summary>Returns the first file of an image that has no mask.</summary>
    public ImageEntry FindUnmasked(ImageEntry image) => image.Parts?.FirstOrDefault(part => !masks.Contains(FindSubject(part))) ?? image;

    /// <summary>Returns the images to segment, and counts the other files.</summary>
    /// <exception cref="InvalidDataException">A <c>dataset.json</c> has the model's channels in another order.</exception>
    public ImageEntry[] ListInputs()
    {
        if (request.Model is { Modalities.Count: > 1 } model) model.Modalities.CheckOrder(ReadChannelNames());
        UnusedFiles.Note(Images.SelectMany(static image => image.Masks).Distinct(), "the masks of other images", request.Notify);
        Others.NoteUnused(request.Notify);

        // A name alone does not make a mask, as photos of face masks show.
        return ArchiveExport.RemoveExtras([.. MaskedImages.ListEntries(Images), .. DicomSeries.Join(UnpairedMasks)], request.Notify);
    }

    private string FindSubject(ImageEntry image) => MaskLayout.FindSubject(GetName(image));

    // The usual input is imagesTs, whose dataset.json lies beside it.
    private MaskNames[] ReadChannelNames()
    {
        SideFiles? above = Others.Names.Contains(DatasetJson.FileName) ? null : Others.FindAbove(DatasetJson.FileName);
        return MaskNames.Read(above ?? Others, request.Rules);
    }

    private ImageEntry[] JoinCases(ImageEntry[] files)
    {
        foreach (ImageEntry file in files) file.IsChosen = masks.Contains(FindSubject(file));
        if (request is { IsolatesImages: true, Rules.LeavesOutScouts: true }) ArchiveExport.CheckIsolation(files);
        if (request.Rules.LeavesOutScouts) files = ArchiveExport.RemoveExtras(files, request.Notify);
        bool mayHaveChannels = request.Rules.ReadsMaskLayouts || request.Model is { Modalities.Count: > 1 };
        if (mayHaveChannels) JoinChannels(files.Where(static file => !file.IsChosen));
        return DicomSeries.Join([.. files.Except(files.SelectMany(static file => file.FurtherChannels))]);
    }

    private void JoinChannels(IEnumerable<ImageEntry> files)
    {
        ImageEntry[][] cases = [.. ChannelFiles.Find(files)];
        if (cases is [var example, ..] && request.Model is { Modalities.Count: 1 })
        {
            request.Notify.Invoke(NoticeCode.ImageGeometry,
                $"the model reads one channel, so {example[0].Path} and {example[1].Path} count as two scans: if they are channels of one, "
                + "keep only the channel that it has learned, or train on all");
            return;
        }

        foreach (ImageEntry[] channels in cases) channels[0].FurtherChannels = channels[1..];
    }

    private ImageEntry[] FindMasks(ImageEntry image)
    {
        ImageEntry[] parts = image.Parts ?? [image];
        ImageEntry[] ofParts = [.. parts.SelectMany(part => FindMask(FindSubject(part), part))];
        if (ofParts.Length == parts.Length) return ofParts;
        string subject = FindSubject(image);
        if (image.Parts is not null && FindMask(FileListing.FolderOf(subject), image) is [var ofSeries]) return [ofSeries];
        if (image.IsDicom && request.Rules.ReadsMaskLayouts && FindOuterMask(subject, image) is { } ofPatient) return [ofPatient];
        if (image.Parts is not null) return [];
        bool isFirstChannel = subject.EndsWith(MaskLayout.FirstModality, StringComparison.Ordinal);
        return isFirstChannel ? FindMask(subject[..^MaskLayout.FirstModality.Length], image) : [];
    }

    // An archive has PATIENT/STUDY/SERIES, where the mask may be PATIENT.nii.gz.
    private ImageEntry? FindOuterMask(string subject, ImageEntry image)
    {
        for (string folder = FileListing.FolderOf(subject); folder != ""; folder = FileListing.FolderOf(folder))
        {
            if (FindMask(folder, image) is [var mask] && ScanNames.IsNifti(mask.Path)) return mask;
        }

        return null;
    }

    private ImageEntry[] FindMask(string subject, ImageEntry image)
    {
        ImageEntry[] found = [.. masks[subject]];
        if (found.Length < 2) return found;

        // Both img1 and scan1 have the subject "1".
        ImageEntry[] namesakes = Array.FindAll(found, mask => FindStem(mask).StartsWith(FindStem(image), StringComparison.Ordinal));
        if (namesakes.Length == 1) return namesakes;
        throw new InvalidDataException($"{image.Path} has two masks, {found[0].Path} and {found[1].Path}: merge them, or remove one");

        static string FindStem(ImageEntry file) => ImageSet.RemoveExtension(Path.GetFileName(file.Path));
    }
}
