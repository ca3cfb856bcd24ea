using System.Text.RegularExpressions;

namespace Skein.Data.Images;

/// <summary>
/// Recognizes segmentation masks among a classifier's images, by their names. A mask often shows the class, so it would inflate the score.
/// A name alone proves nothing, as in photos of face masks: the image that the mask belongs to must be there too.
/// </summary>
/// <remarks>
/// Masks within a class are left out, such as <c>7_mask.png</c> beside <c>7.png</c>. A set with <c>images</c> beside <c>masks</c> needs
/// <c>--task segmentation</c>.
/// </remarks>
internal static partial class ImageMasks
{
    private static readonly char[] Separators = ['/', Path.DirectorySeparatorChar];

    /// <summary>Returns the images that are no masks, and notes the others.</summary>
    public static ImageEntry[] Remove(ImageEntry[] images, Action<Notice> notify)
    {
        IEnumerable<ImageEntry> inClasses = images.GroupBy(static image => image.Label).SelectMany(static one => FindInClass([.. one]));
        return Remove(images, [.. FindSuffixed(images), .. inClasses], notify);
    }

    /// <summary>Returns the images without those that are named like <c>7_mask.png</c> beside <c>7.png</c>.</summary>
    public static ImageEntry[] RemoveSuffixed(ImageEntry[] images, Action<Notice> notify) =>
        Remove(images, [.. FindSuffixed(images)], notify);

    /// <summary>Returns whether an image could be a mask, given its relative name and its class folder.</summary>
    public static bool MayBeMask(string name, string? label)
    {
        if (MaskWord().IsMatch(Path.GetFileName(name.AsSpan()))) return true;
        return label is not null && MaskFolder().IsMatch(name)
            && name.Split('/')[..^1].Any(folder => folder != label && MaskFolder().IsMatch(folder));
    }

    public static bool HasSuffix(string name) => MaskSuffix().IsMatch(name);

    private static ImageEntry[] Remove(ImageEntry[] images, HashSet<ImageEntry> masks, Action<Notice> notify)
    {
        if (masks.Count == 0) return images;
        notify.Invoke(NoticeCode.UnusedRows,
            $"left out {Plural.Count(masks.Count, "image")}, such as {images.First(masks.Contains).Path}: they are the masks of other "
            + "images");
        return Array.FindAll(images, image => !masks.Contains(image));
    }

    private static IEnumerable<ImageEntry> FindSuffixed(ImageEntry[] images)
    {
        HashSet<string> stems = [.. images.Select(static image => ImageSet.RemoveExtension(image.Path))];
        return images.Where(image => MaskSuffix().Match(image.Path) is { Success: true } mask && stems.Contains(image.Path[..mask.Index]));
    }

    private static IEnumerable<ImageEntry> FindInClass(ImageEntry[] images)
    {
        // The folders that all images of the class share say nothing about any of them.
        string first = images[0].Path;
        int common = images.Min(image => image.Path.AsSpan().CommonPrefixLength(first));
        int start = first.AsSpan(0, common).LastIndexOfAny(Separators) + 1;
        if (!images.Any(image => MaskFolder().IsMatch(image.Path.AsSpan(start)))) return [];

        ParsedName[] names = Array.ConvertAll(images, image => Parse(image.Path[start..]));
        ParsedName[] originals = Array.FindAll(names, static name => !name.IsOfMask);
        HashSet<string> subjects = [.. originals.Select(static name => name.Subject)];
        HashSet<string> parents = [.. originals.Select(static name => name.Parent).OfType<string>()];
        return images.Where((_, at) => names[at].IsOfMask && HasOriginal(names[at]));

        bool HasOriginal(ParsedName mask) => subjects.Contains(mask.Subject) || (mask.Parent is { } parent && parents.Contains(parent));
    }

    private static ParsedName Parse(string path)
    {
        string[] folders = path.Split(Separators)[..^1];
        string stem = ImageSet.RemoveExtension(Path.GetFileName(path));
        int maskFolder = Array.FindIndex(folders, MaskFolder().IsMatch);
        bool isOfMask = maskFolder >= 0 || MaskWord().IsMatch(stem);
        IEnumerable<string> place = folders.Where(static folder => !MaskFolder().IsMatch(folder) && !ImageSplits.IsGenericFolder(folder));
        IEnumerable<string> words = MaskWord().Replace(stem, "").Split([' ', '_', '.', '-'], StringSplitOptions.RemoveEmptyEntries)
            .Where(static word => !ImageSplits.NamesPictures(word));
        int kindFolder = isOfMask ? maskFolder : Array.FindIndex(folders, ImageSplits.NamesPictures);
        return new(isOfMask, string.Join('/', place.Concat(words)), kindFolder < 0 ? null : string.Join('/', folders[..kindFolder]));
    }

    [GeneratedRegex(@"[ _.-](mask|seg|segmentation|gt)(_[0-9]+)?\.(nii\.gz|\w+)$", RegexOptions.IgnoreCase)]
    private static partial Regex MaskSuffix();

    [GeneratedRegex("(?<![a-z])(mask|seg|segmentation|gt)(?![a-z])", RegexOptions.IgnoreCase)]
    private static partial Regex MaskWord();

    [GeneratedRegex(
        "(mask|(?<![a-z])(seg|segmentation|gt|label|annotation|ground.?truth|trimap))s?(tr)?(?![a-z])", RegexOptions.IgnoreCase)]
    private static partial Regex MaskFolder();

    /// <summary>The path of an image below its class.</summary>
    /// <param name="IsOfMask">Whether the file or one of its folders is named like a mask.</param>
    /// <param name="Subject">The path without the words for images and masks, which an image shares with its mask.</param>
    /// <param name="Parent">The folder that holds its <c>images</c> or <c>masks</c> folder; null if it lies in neither.</param>
    private sealed record ParsedName(bool IsOfMask, string Subject, string? Parent);
}
