using Skein.Core.Video;
using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>The images below one path, each with its mask if it has one. Only the headers of DICOM files are read.</summary>
internal sealed class MaskFolder
{
    // nnU-Net numbers the modalities of a case, and gives its mask no number.
    private const string FirstModality = " 0000";

    private readonly Dictionary<ImageEntry, string> names = [];
    private readonly ILookup<string, ImageEntry> masks;

    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">It has shards, or an image has several masks.</exception>
    public MaskFolder(string path)
    {
        (RemoteFiles? remote, string root, string[] listed) = ImageSet.List(path);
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
        Images = Array.ConvertAll(DicomSeries.Join([.. areMasks[false]]), image => new MaskedImage(image, FindMasks(image)));
        UnpairedMasks = [.. areMasks[true].Except(Images.SelectMany(static image => image.Masks))];
    }

    public IEnumerable<ImageEntry> Files => names.Keys;

    public MaskedImage[] Images { get; }

    /// <summary>The files that are named like masks, but belong to no image.</summary>
    public ImageEntry[] UnpairedMasks { get; }

    /// <summary>Returns the path of a file, or of the first file of a series, relative to the folder and joined by '/'.</summary>
    public string GetName(ImageEntry image) => names[image.Parts?[0] ?? image];

    /// <summary>Returns the first file of an image that has no mask.</summary>
    public ImageEntry FindUnmasked(ImageEntry image) => image.Parts?.FirstOrDefault(part => !masks.Contains(FindSubject(part))) ?? image;

    private string FindSubject(ImageEntry image) => MaskLayout.FindSubject(GetName(image));

    private ImageEntry[] FindMasks(ImageEntry image)
    {
        ImageEntry[] parts = image.Parts ?? [image];
        ImageEntry[] ofParts = [.. parts.SelectMany(part => FindMask(FindSubject(part), part))];
        if (ofParts.Length == parts.Length) return ofParts;
        string subject = FindSubject(image);
        if (image.Parts is not null) return FindMask(FileListing.FolderOf(subject), image);
        return subject.EndsWith(FirstModality, StringComparison.Ordinal) ? FindMask(subject[..^FirstModality.Length], image) : [];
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
