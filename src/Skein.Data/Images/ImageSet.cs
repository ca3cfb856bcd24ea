using System.Globalization;
using System.Runtime.CompilerServices;
using System.Text.RegularExpressions;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Storage.Lake;
using Skein.Data.Tables;
using Skein.Preprocessing.Video;

namespace Skein.Data.Images;

/// <summary>Lists images with their labels: in a folder of class folders, or in WebDataset tar shards. Nothing is decoded.</summary>
/// <remarks>
/// DICOM files may end in <c>.dcm</c>, <c>.dicom</c> or <c>.ima</c>, or have no extension. NIfTI files end in <c>.nii</c> or
/// <c>.nii.gz</c>.
/// </remarks>
internal static partial class ImageSet
{
    private const int MaxShards = 1_000_000, ClearLead = 500, ProbedNames = 32;
    private const string PinKind = "images";

    // Formats that cannot be decoded are listed too, so that they are refused instead of silently left out.
    private static readonly HashSet<string> Extensions = new(StringComparer.OrdinalIgnoreCase)
    {
        ".png", ".jpg", ".jpeg", ".jfif", ".webp", ".bmp", ".gif", ".tif", ".tiff", ".heic", ".avif", ".ppm", ".pgm",
    };

    /// <summary>Returns whether a path names images rather than a table: more of its files are images or shards than not.</summary>
    /// <param name="path">A file, a folder or a pattern. If it matches nothing, its extension decides.</param>
    public static bool Holds(string path)
    {
        ArgumentNullException.ThrowIfNull(path);
        if (!Directory.Exists(path) && (IsListed(path) || ScanNames.IsBareDicomFile(path))) return true;
        if (LakeTables.IsRemoteTable(path)) return false;
        if (ObjectStore.Of(path) is { } store)
        {
            bool isClear = !path.AsSpan().ContainsAny('*', '?')
                && store.List($"{path.TrimEnd('/')}/").Take(ClearLead).Count(static file => IsListed(file.Url)) == ClearLead;
            if (isClear) return true;
            RemoteFiles remote = RemoteFiles.Of(path)!;
            (string root, string[] names) = remote.List(IsHidden);
            return AreImages(remote, root, names);
        }

        return !File.Exists(path) && (Directory.Exists(path) || path.AsSpan().ContainsAny('*', '?'))
            && AreImages(null, LocalFiles.SplitPattern(path).Root, LocalFiles.Enumerate(path, IsHidden));
    }

    /// <summary>
    /// Lists images in natural order (2.png before 10.png), and those of a shard in its order. An image's label is the name of its
    /// top-level folder, below the split if the root has folders such as <c>train</c> and <c>test</c>. In a shard it is the content of the
    /// <c>.cls</c> member with the same key, or the field <c>label</c> of the <c>.json</c> member. Hidden files are ignored.
    /// </summary>
    /// <param name="path">An image, a shard, a folder, a pattern with <c>*</c>, or shards such as <c>train-{000..009}.tar</c>.</param>
    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">A shard is truncated or damaged.</exception>
    public static IReadOnlyList<ImageEntry> Open(string path) => Open(path, groupColumn: null);

    /// <summary>Lists images with their <see cref="ImageEntry.Group"/>, and counts the other files.</summary>
    internal static IReadOnlyList<ImageEntry> Open(
        string path, string? groupColumn, DataRuleSet? rules = null, Action<Notice>? notify = null)
    {
        ArgumentNullException.ThrowIfNull(path);
        var images = new List<ImageEntry>();
        var unpacked = new StrongBox<long>();
        bool readsScans = rules is not { ListsScansAmongImages: false };
        foreach (ImageEntry file in ListFiles(path, groupColumn, rules, notify))
        {
            if (TarShard.IsShard(file.File)) images.AddRange(TarShard.Read(file, unpacked, groupColumn, readsScans));
            else images.Add(file);
        }

        if (images.Count > 0) return images;
        string advice = ClipNames.AdviseOn(path) + string.Concat(Expand(path).Select(AdviseOnCase));
        throw new FileNotFoundException($"{path} has no PNG, JPEG, DICOM or NIfTI images, and no shards of them{advice}", path);
    }

    /// <summary>Lists images, as <see cref="Open(string)"/> does, in a table with the columns <c>path</c> and <c>label</c>.</summary>
    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">A shard is truncated or damaged.</exception>
    public static Table ToTable(string path)
    {
        IReadOnlyList<ImageEntry> images = Open(path);
        return Table.FromTypedColumns(
            path,
            (Column.FromTexts("path", [.. images.Select(static image => image.Path)]), ColumnType.Identifier),
            (Column.FromTexts("label", [.. images.Select(static image => image.Label)]), ColumnType.Category));
    }

    /// <summary>Lists the files of a path in order, with their splits. A shard is one entry, and is not opened.</summary>
    internal static IEnumerable<ImageEntry> ListFiles(
        string path, string? groupColumn = null, DataRuleSet? rules = null, Action<Notice>? notify = null) =>
        Expand(path).Select(part => List(part, rules, notify))
            .SelectMany(part => ListFiles(part.Remote, part.Root, part.Names, groupColumn));

    /// <summary>Returns the same for the result of <see cref="List"/>.</summary>
    internal static IEnumerable<ImageEntry> ListFiles(RemoteFiles? remote, string root, string[] names, string? groupColumn = null)
    {
        var layout = new ImageLayout(names);
        foreach (string name in names)
        {
            ImageEntry file = DescribeFile(remote, root, name, layout);
            file.Group = ImageGroups.HashSubfolder(layout.FindSubfolder(name), groupColumn);
            yield return file;
        }
    }

    internal static ImageEntry DescribeFile(RemoteFiles? remote, string root, string name, ImageLayout layout)
    {
        (RowRole? split, string? label) = layout.Of(name);
        ImageEntry file = remote is null ? new(Join(remote, root, name), label) : new(remote.Describe(name), label);
        file.Split = split;
        file.SplitFolder = layout.FolderOf(split) is { } top ? Join(remote, root, top) : null;
        return file;
    }

    internal static bool IsImage(string name) =>
        Extensions.Contains(Path.GetExtension(name)) || ScanNames.HasDicomExtension(name) || ScanNames.IsNifti(name);

    /// <summary>Removes an image's extension, which may be <c>.nii.gz</c>. The last number of a DICOM file's name is none.</summary>
    internal static string RemoveExtension(string path)
    {
        if (ScanNames.IsNifti(path)) return path[..path.LastIndexOf(".nii", StringComparison.OrdinalIgnoreCase)];
        return IsImage(path) ? Path.ChangeExtension(path, null) : path;
    }

    internal static bool IsListed(string name) => IsImage(name) || TarShard.IsShard(name);

    internal static bool IsHidden(string name) => name is ['.', ..] or "__MACOSX" or "@eaDir";

    // Stops early, because every process that validates a job asks.
    private static bool AreImages(RemoteFiles? remote, string root, IEnumerable<string> names)
    {
        (int images, int tables) = (0, 0);
        List<string> bare = [];
        foreach (string name in names)
        {
            if (IsListed(name) && ++images >= tables + ClearLead) break;
            if (FileFormats.Likelihood(name) > 1) tables++;
            if (ScanNames.MayBeBareDicom(name)) bare.Add(name);
        }

        int needed = Math.Max(1, tables);
        if (images >= needed) return true;
        IEnumerable<string> probed = bare.Where((_, at) => at % Math.Max(1, bare.Count / ProbedNames) == 0);
        return images + bare.Count >= needed && ScanNames.FindBareDicom(remote, root, probed).Any();
    }

    internal static (RemoteFiles? Remote, string Root, string[] Names) List(
        string path, DataRuleSet? rules = null, Action<Notice>? notify = null)
    {
        (RemoteFiles? remote, string root, string[] images, string[] others) = ListAll(path, rules);
        UnusedFiles.Note(others.Select(name => Join(remote, root, name)), UnusedFiles.NoImages, images is [] ? null : notify);
        new PatternCase(path, remote, IsHidden).Note(images is [] ? null : notify);
        return (remote, root, images);
    }

    /// <summary>Returns the relative names of the images and shards of a path, and those of its other files.</summary>
    internal static (RemoteFiles? Remote, string Root, string[] Images, string[] Others) ListAll(string path, DataRuleSet? rules = null)
    {
        var remote = RemoteFiles.Of(path);
        (string root, string[] names) = remote?.List(IsHidden) ?? (File.Exists(path) ? (path, [""]) : LocalFiles.List(path, IsHidden));
        if (names is not [""]) names = PinnedFiles.List(PinKind, path, () => names);
        HashSet<string> bare = [.. ScanNames.FindBareDicom(remote, root, names)];
        string[] listed = Array.FindAll(names, name => bare.Contains(name) || IsListed(name == "" ? root : name));
        string[] images = [.. ReleasedImageNames.Filter(listed, rules)];
        return (remote, root, images, images.Length == names.Length ? [] : [.. names.Except(images)]);
    }

    /// <summary>Returns whether <see cref="List"/> would keep to the names that an earlier part of the job has found.</summary>
    internal static bool IsPinned(string path) => PinnedFiles.HasPinned(PinKind, path);

    internal static string Join(RemoteFiles? remote, string root, string name)
    {
        if (remote is null) return LocalFiles.Join(root, name);
        bool needsSlash = root is [.., not '/'] && name is [not '/', ..];
        return needsSlash ? $"{root}/{name}" : root + name;
    }

    internal static IEnumerable<string> Expand(string path)
    {
        if (Path.Exists(path) || Range().Match(path) is not { Success: true } range) return [path];
        string first = range.Groups[1].Value;
        int from = int.Parse(first, CultureInfo.InvariantCulture), to = int.Parse(range.Groups[2].Value, CultureInfo.InvariantCulture);
        return to >= from && to - from < MaxShards
            ? Enumerable.Range(from, to - from + 1).Select(number => path[..range.Index]
                + number.ToString(CultureInfo.InvariantCulture).PadLeft(first.Length, '0') + path[(range.Index + range.Length)..])
            : throw new FileNotFoundException($"the range in {path} must rise, and name at most {MaxShards} shards", path);
    }

    private static string AdviseOnCase(string path) => new PatternCase(path, RemoteFiles.Of(path), IsHidden).Advise();

    [GeneratedRegex(@"\{([0-9]{1,9})\.\.([0-9]{1,9})\}")]
    private static partial Regex Range();
}
