using System.Text.RegularExpressions;
using Skein.Core.Files;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Tables;
using Skein.Preprocessing.Video;

namespace Skein.Data.Detection.Annotations;

/// <summary>
/// The files of a detection dataset, by names that are relative to its root and joined by '/'. Tools arrange them in many ways and write
/// the paths of other machines into them, so an image is found by its file name and the folders that it shares with its annotation.
/// </summary>
internal sealed partial class AnnotatedFolder
{
    private readonly RemoteFiles? remote;
    private readonly string root, scope = "";
    private readonly string[] names;
    private readonly ILookup<string, string> byStem, byPlace;
    private readonly HashSet<string> places;
    private readonly Dictionary<string, RowRole?> splits = [];

    /// <param name="path">A dataset's folder, one split or the images of a local one, or its local COCO or YAML file.</param>
    /// <param name="findings">Takes what its readers find.</param>
    /// <exception cref="FileNotFoundException">The path does not exist.</exception>
    public AnnotatedFolder(string path, AnnotationFindings findings)
    {
        (remote, Findings) = (RemoteFiles.Of(path), findings);
        string? file = remote is null && File.Exists(path) ? path : null;
        if (file is not null)
        {
            if (!IsDatasetFile(file)) throw NoAnnotations(path);
            path = ParentOf(file);
            if (Path.GetFileName(Path.GetFullPath(path)).Equals("annotations", StringComparison.OrdinalIgnoreCase)) path = ParentOf(path);
        }

        (root, names) = remote?.List(ImageSet.IsHidden) ?? LocalFiles.List(path, ImageSet.IsHidden);
        if (file is not null)
        {
            string chosen = NameOf(file), kind = Path.GetExtension(file);
            names = Array.FindAll(names, name => name == chosen || !name.EndsWith(kind, StringComparison.OrdinalIgnoreCase));
        }
        else if (remote is null && !With(".json", ".xml").Concat(names.Where(YoloAnnotations.MayNameClasses)).Any()
            && FindDataset(path) is { } whole)
        {
            (root, names) = LocalFiles.List(whole, ImageSet.IsHidden);
            scope = $"{NameOf(path)}/";
        }

        names = PinnedFiles.List("annotations", file ?? path, () => names);
        HashSet<string> bare = [.. ScanNames.FindBareDicom(remote, root, names)];
        string[] listed = Array.FindAll(names, name => bare.Contains(name) || (ImageSet.IsImage(name) && !ScanNames.IsNifti(name)));

        // The scans that pictures were exported from would count as images without objects.
        HashSet<string> exported = [.. listed.Where(static name => !ScanNames.IsScan(name)).Select(FolderOf)];
        Images = Array.FindAll(listed, name => !(ReleasedImageNames.Ignores(name) && exported.Contains(FolderOf(name))));
        byStem = Images.ToLookup(StemOf, StringComparer.OrdinalIgnoreCase);
        byPlace = Images.ToLookup(static image => $"{PlaceOf(image)}/{StemOf(image)}", StringComparer.OrdinalIgnoreCase);
        places = new(Images.Select(PlaceOf), StringComparer.OrdinalIgnoreCase);
    }

    public AnnotationFindings Findings { get; }

    public string[] Images { get; }

    /// <summary>The files that are not <see cref="Images"/>.</summary>
    public IEnumerable<string> Others => names.Except(Images);

    public static InvalidDataException NoAnnotations(string path) => new(
        $"{path} has no annotations: pass a folder of images with COCO .json, Pascal VOC .xml or YOLO .txt files"
        + ClipNames.AdviseOn(path));

    /// <summary>Returns whether a path is a local COCO or YAML file.</summary>
    public static bool IsDatasetFile(string path) =>
        Path.GetExtension(path).ToLowerInvariant() is ".json" or ".yaml" or ".yml" && File.Exists(path);

    public static string FolderOf(string name) => name[..Math.Max(0, name.LastIndexOf('/'))];

    public static string StemOf(string name) => Path.GetFileNameWithoutExtension(name.Replace('\\', '/'));

    /// <summary>Returns the files with one of these extensions.</summary>
    public IEnumerable<string> With(params string[] extensions) =>
        names.Where(name => extensions.Contains(Path.GetExtension(name), StringComparer.OrdinalIgnoreCase));

    /// <summary>Returns whether a file lies in the part of the dataset that the user has named.</summary>
    public bool IsChosen(string name) => name.StartsWith(scope, StringComparison.Ordinal);

    /// <summary>Returns whether an image has the name of this file, apart from its folders and its extension.</summary>
    public bool HasImageNamedLike(string name) => byStem.Contains(StemOf(name));

    public string PathOf(string name) => remote?.Describe(name).Name ?? LocalFiles.Join(root, name);

    // A scan refuses an entry without a label.
    /// <summary>Describes an image. Its group is the innermost folder whose name does not just say <c>images</c> or a split.</summary>
    public ImageEntry EntryOf(string image)
    {
        ImageEntry entry = remote is null ? new(PathOf(image), "") : new(remote.Describe(image), "");
        entry.Group = CellKeys.Hash(image.Split('/')[..^1].LastOrDefault(static folder => !ImageSplits.IsGenericFolder(folder)));
        return entry;
    }

    public Stream Open(string name) => remote?.Describe(name).Open() ?? BoundedFile.Open(PathOf(name));

    public EncodedText OpenText(string name) => new(Open(name), PathOf(name), TextDecoding.WithoutOption);

    /// <exception cref="InvalidDataException">The file is too large to be read whole.</exception>
    public byte[] Read(string name) => Read(remote, root, name);

    /// <inheritdoc cref="Read(string)"/>
    public static byte[] Read(RemoteFiles? remote, string root, string name) => remote?.Describe(name) switch
    {
        null => BoundedFile.ReadAllBytes(LocalFiles.Join(root, name)),
        { Length: > BoundedFile.DefaultLimit } file =>
            throw new InvalidDataException($"{file.Name} has {file.Length} bytes, and the limit is {BoundedFile.DefaultLimit}"),
        var file => ReadAll(file),
    };

    /// <summary>Returns the lines of a text file.</summary>
    /// <exception cref="InvalidDataException">The file is too large, or not Unicode text.</exception>
    public string[] ReadLines(string name) => SplitLines(Read(name), PathOf(name));

    /// <inheritdoc cref="ReadLines"/>
    public static string[] SplitLines(byte[] bytes, string path) => EncodedText.ReadAll(bytes, path).ReplaceLineEndings("\n").Split('\n');

    /// <summary>Returns the split that a file's folders stand for, or null.</summary>
    public RowRole? SplitOf(string name)
    {
        string folder = FolderOf(name);
        return splits.TryGetValue(folder, out RowRole? split)
            ? split
            : splits[folder] = folder.Split('/').Select(static part => SplitNames.Parse(part).Split)
                .LastOrDefault(static one => one is not null);
    }

    /// <summary>Returns the image that a file refers to. Otherwise it is refused, or counted as missing and null is returned.</summary>
    /// <param name="file">The file.</param>
    /// <param name="reference">The image's path as written, or its name without an extension.</param>
    /// <param name="split">The split that the image must not contradict; null for that of the file's folders.</param>
    public string? FindImage(string file, string reference, RowRole? split = null)
    {
        // Label Studio writes URLs.
        string written = (HasImageNamedLike(reference) || byStem.Contains(reference) ? reference : Uri.UnescapeDataString(reference))
            .Replace('\\', '/');
        string near = $"{FolderOf(file)}/{written}";
        (string place, string extension) = (PlaceOf(near), ImageSet.IsImage(written) ? Path.GetExtension(written) : "");
        string stem = Path.GetFileName(written)[..^extension.Length];
        split ??= SplitOf(file);
        IEnumerable<string> candidates = byPlace[$"{place}/{stem}"];
        // If the folder exists, an image of the same name in another folder is another image.
        if (!candidates.Any() && (place == "" || !places.Contains(place)))
        {
            candidates = byStem[stem].Where(image => split is null || (SplitOf(image) ?? split) == split);
        }

        string[] best = [.. candidates.GroupBy(Likeness).MaxBy(static group => group.Key)?.AsEnumerable() ?? []];
        if (best is [var only]) return only;
        if (best.Length > 1) Findings.BadFile(PathOf(file), $"its image may be {PathOf(best[0])} or {PathOf(best[1])}");
        else if ((SplitOf(scope) ?? split) == split) Findings.MissingImage(PathOf(file), reference);
        return null;

        // COCO keeps masks under the names of their images in annotations/.
        (bool, int, bool, bool, int) Likeness(string image) => (
            !FolderOf(image).Split('/').Contains("annotations", StringComparer.OrdinalIgnoreCase),
            FolderOf(image).Split('/').Intersect(FolderOf(near).Split('/')).Count(static part => part != ""), StemOf(image) == stem,
            Path.GetExtension(image) == extension, -PlaceOf(image).Split('/', StringSplitOptions.RemoveEmptyEntries).Length);
    }

    // The folders of a file, without those that only say what kind of file it is.
    private static string PlaceOf(string name) =>
        string.Join('/', FolderOf(name).Split('/').Where(static part => part is not ("" or "." or "..") && !KindFolder().IsMatch(part)));

    // Ultralytics keeps the labels of images/val in labels/val, and Roboflow the classes of valid/ in data.yaml beside it.
    private static string? FindDataset(string path)
    {
        for (int level = 0; level < 2 && Directory.Exists(path); level++)
        {
            string name = Path.GetFileName(Path.TrimEndingDirectorySeparator(Path.GetFullPath(path)));
            if (!KindFolder().IsMatch(name) && SplitNames.Parse(name).Split is null) break;
            path = ParentOf(path);
            string[] beside = [.. Directory.EnumerateFileSystemEntries(path).Select(static entry => Path.GetFileName(entry))];
            if (beside.Any(YoloAnnotations.MayNameClasses)) return path;
            if (beside.Any(static entry => entry is "labels" or "annotations" or "Annotations")) return FindDataset(path) ?? path;
        }

        return null;
    }

    private static string ParentOf(string path) => Path.GetDirectoryName(Path.TrimEndingDirectorySeparator(Path.GetFullPath(path))) ?? path;

    private static byte[] ReadAll(DataFile file)
    {
        using Stream stream = file.Open();
        var bytes = new byte[file.Length];
        stream.ReadExactly(bytes);
        return bytes;
    }

    private string NameOf(string path) =>
        Path.TrimEndingDirectorySeparator(Path.GetRelativePath(root, path)).Replace(Path.DirectorySeparatorChar, '/');

    [GeneratedRegex("^((jpeg|png)?(image|img)s?|labels?|annotations?|xmls?)$", RegexOptions.IgnoreCase)]
    private static partial Regex KindFolder();
}
