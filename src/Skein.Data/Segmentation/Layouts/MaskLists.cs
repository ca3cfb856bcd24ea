using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Images.Cases;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>Applies the <see cref="SplitLists"/> of a folder of masks, such as <c>ImageSets/Segmentation/val.txt</c>.</summary>
/// <remarks>If there is a training list, the images that no list names are left out.</remarks>
internal sealed class MaskLists
{
    private readonly MaskFolder folder;
    private readonly ILookup<string, ImageEntry> byEnding;

    private MaskLists(MaskedImage[] images, MaskFolder folder)
    {
        this.folder = folder;
        var endings =
            from one in images
            from ending in ListNames(one).SelectMany(ListEndings).Distinct()
            select (Ending: ending, one.Image);
        byEnding = endings.ToLookup(static one => one.Ending, static one => one.Image, StringComparer.OrdinalIgnoreCase);
    }

    /// <summary>Gives the listed images their splits. Returns the images without those that a list of training images omits.</summary>
    /// <exception cref="InvalidDataException">A line names no image, or several.</exception>
    public static MaskedImage[] Apply(MaskedImage[] images, MaskFolder folder, MaskRequest request)
    {
        (string File, RowRole Split)[] lists = SplitLists.Find(folder.Others.Names, "Segmentation");
        if (lists is []) lists = SplitLists.Find(folder.Others.Names, SplitLists.MainTask);
        if (lists is []) return images;

        var reader = new MaskLists(images, folder);
        var findings = new AnnotationFindings(request.SkipBad) { IsolatesImages = request.IsolatesImages };
        bool listsAll = false;
        foreach ((string file, RowRole split) in lists)
        {
            List<ImageEntry> listed = reader.Read(file, findings);
            foreach (ImageEntry image in listed) image.Split = split;
            if (listed is []) continue;
            listsAll |= split == RowRole.Training;
            if (split == RowRole.Training) continue;
            request.Notify.Invoke(NoticeCode.HeldOutRows, $"{folder.Others.Locate(file)} holds out {Plural.Count(listed.Count, "image")}");
        }

        foreach (Notice notice in findings.Notices) request.Notify(notice);
        ILookup<bool, MaskedImage> areUsed = images.ToLookup(one => one.Image.Split is not null || !listsAll);
        UnusedFiles.Note(areUsed[false].SelectMany(static one => one.Masks.Prepend(one.Image)), "in no split's list", request.Notify);
        return [.. areUsed[true]];
    }

    private static IEnumerable<string> ListEndings(string path)
    {
        string[] parts = path.Split('/', '\\');
        return parts.Select((_, skipped) => string.Join('/', parts[skipped..]));
    }

    private IEnumerable<string> ListNames(MaskedImage one) => one.Masks.Take(1).Prepend(one.Image).Select(folder.GetCaseName);

    private List<ImageEntry> Read(string file, AnnotationFindings findings)
    {
        string[] lines = [.. folder.Others.ReadLines(file).Select(static line => line.Trim()).Where(static line => line is [not '#', ..])];
        ImageEntry[][] found = Array.ConvertAll(lines, line => Find(line, file, findings.IsolatesImages));
        bool isUnrelated = !file.Contains("ImageSets/", StringComparison.Ordinal) && found.All(static images => images is []);
        if (isUnrelated && !findings.IsolatesImages) return [];

        folder.Others.MarkUsed(file);
        string path = folder.Others.Locate(file);
        List<ImageEntry> listed = [];
        foreach ((string line, ImageEntry[] images) in lines.Zip(found))
        {
            if (images is [var only]) listed.Add(only);
            else if (images is []) findings.MissingImage(path, line);
            else findings.BadFile(path, $"its image {line} may be {images[0].Path} or {images[1].Path}");
        }

        return listed;
    }

    // A line may have the path of another machine, or go on with the name of the mask.
    private ImageEntry[] Find(string line, string file, bool isolates)
    {
        string[] readings = [line.Trim('"'), line.Split(' ', '\t', ',')[0]];
        IEnumerable<string> endings = readings.SelectMany(static name => new[] { name, ImageSet.RemoveExtension(name) })
            .SelectMany(ListEndings);
        if (isolates && endings.SelectMany(one => byEnding[one]).Distinct().Skip(1).Any())
        {
            throw RowIsolation.Refuse($"{line} in {folder.Others.Locate(file)} ends like several images", "give each its own name");
        }

        if (endings.FirstOrDefault(byEnding.Contains) is not { } ending) return [];
        return [.. byEnding[ending].GroupBy(MeasureNearness).MaxBy(static equals => equals.Key)!];

        (int SharedFolders, int Shallowness) MeasureNearness(ImageEntry image)
        {
            ReadOnlySpan<char> name = folder.GetName(image);
            return (name[..name.CommonPrefixLength(file)].Count('/'), -name.Count('/'));
        }
    }
}
