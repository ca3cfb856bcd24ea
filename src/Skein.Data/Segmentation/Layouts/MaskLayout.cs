using System.Text.RegularExpressions;
using Skein.Data.Images;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>
/// Tells from the names of a set's files which are masks, and whose. An image and its mask have the same path once the extensions and the
/// words for images and masks are removed, as <c>train/images/7.jpg</c> and <c>train/masks/7_mask.png</c> have.
/// </summary>
internal sealed partial class MaskLayout
{
    /// <summary>Ends the subject of a case's first channel in nnU-Net's layout, but not that of its mask.</summary>
    public const string FirstModality = " 0000";

    private readonly Func<string, bool>? isMask;

    /// <param name="names">The files relative to the set's folder, joined by '/'.</param>
    public MaskLayout(string[] names)
    {
        // A sign that all files have, such as the prefix of seg_1.png and seg_1_mask.png, tells none apart.
        Func<string, bool>[] signs = [IsInMaskFolder, static name => NamesMasks(Path.GetFileName(name)), ImageMasks.HasSuffix];
        isMask = Array.Find(signs, sign => names.Any(sign) && !names.All(sign));
    }

    /// <summary>Returns the text that an image shares with its mask.</summary>
    public static string FindSubject(string name)
    {
        string stem = ImageSet.RemoveExtension(name);
        return string.Join('/', stem.Split('/').Select(RemoveKind).Where(static part => part != "")).ToLowerInvariant();
    }

    /// <summary>Returns whether a mask may belong to an image, given their subjects.</summary>
    public static bool MayBelong(string mask, string image) => image == mask || image == mask + FirstModality;

    /// <summary>Returns the split that one of a file's folders names, or null.</summary>
    public static RowRole? FindSplit(string name) => ListFolders(name).Select(ParseSplit).FirstOrDefault(static split => split is not null);

    /// <summary>Returns whether a file is in a folder such as <c>imagesVa</c>, which is the validation split of AMOS.</summary>
    public static bool IsInVaFolder(string name) => ListFolders(name).Any(static folder => folder != "Va" && RemoveKind(folder) == "Va");

    /// <summary>Returns the first folder of a file that may name a group, or null.</summary>
    public static string? FindSubfolder(string name) =>
        Array.Find(ListFolders(name), static folder => RemoveKind(folder) != "" && ParseSplit(folder) is null);

    /// <summary>Returns whether a file is one of Pascal VOC's masks that number the objects.</summary>
    public static bool MarksInstances(string name) => ListFolders(name).Contains("SegmentationObject");

    public bool IsMask(string name) => isMask?.Invoke(name) == true;

    private static string[] ListFolders(string name) => name.Split('/')[..^1];

    // The innermost folder that names a kind decides, as in road_segmentation/images.
    private static bool IsInMaskFolder(string name) =>
        Array.FindLast(ListFolders(name), static folder => SplitWords(folder).Any(NamesKind)) is { } inner && NamesMasks(inner);

    private static RowRole? ParseSplit(string folder)
    {
        string rest = RemoveKind(folder);
        if (rest is "Tr" or "Ts") return rest == "Tr" ? RowRole.Training : RowRole.Test;
        return SplitNames.Parse(rest) is (var split, "") ? split : null;
    }

    private static bool NamesMasks(string part) => SplitWords(part).Any(MaskWord().IsMatch);

    private static bool NamesKind(string word) => MaskWord().IsMatch(word) || ImageWord().IsMatch(word);

    private static string RemoveKind(string part) => string.Join(' ', SplitWords(part).Where(static word => !NamesKind(word)));

    private static IEnumerable<string> SplitWords(string part) => Word().Matches(part).Select(static word => word.Value);

    [GeneratedRegex(@"(?i:ground.?truths?|SegmentationClass|JPEGImages)|\p{Lu}?\p{Ll}+|\p{Lu}+(?!\p{Ll})|[0-9]+|[^ _.-]")]
    private static partial Regex Word();

    [GeneratedRegex("^(mask|seg|segmentation(class)?|gt|label|ann|annotation|ground.?truth|trimap)s?$", RegexOptions.IgnoreCase)]
    private static partial Regex MaskWord();

    [GeneratedRegex("^((jpeg)?image|imaging|img|frame|photo|scan|input|original|volume)s?$", RegexOptions.IgnoreCase)]
    private static partial Regex ImageWord();
}
