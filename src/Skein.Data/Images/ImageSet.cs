using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Data.Images;

/// <summary>Lists images with their labels: in a folder of class folders, or in WebDataset tar shards. Nothing is decoded.</summary>
public static partial class ImageSet
{
    private const int MaxShards = 1_000_000;

    // Formats that cannot be decoded are listed too, so that they are refused instead of silently left out.
    private static readonly HashSet<string> Extensions = new(StringComparer.OrdinalIgnoreCase)
    {
        ".png", ".jpg", ".jpeg", ".jfif", ".webp", ".bmp", ".gif", ".tif", ".tiff", ".heic", ".avif", ".dcm", ".ppm", ".pgm",
    };

    private static readonly string[] Validation = ["val", "valid", "validation"];

    /// <summary>Returns whether a path names images rather than a table: more of its files are images or shards than not.</summary>
    /// <param name="path">A file, a folder or a pattern. If it matches nothing, its extension decides.</param>
    public static bool Holds(string path)
    {
        ArgumentNullException.ThrowIfNull(path);
        if (!Directory.Exists(path) && (IsImage(path) || TarShard.IsShard(path))) return true;
        var remote = RemoteFiles.Of(path);
        if (remote is null && (File.Exists(path) || !(Directory.Exists(path) || path.AsSpan().ContainsAny('*', '?')))) return false;
        string[] names = (remote?.List(IsHidden) ?? LocalFiles.List(path, IsHidden)).Names;
        return names.Count(static name => IsImage(name) || TarShard.IsShard(name)) is > 0 and var images
            && images >= names.Count(static name => FileFormats.Likelihood(name) > 1);
    }

    /// <summary>
    /// Lists images in natural order (2.png before 10.png), and those of a shard in its order. An image's label is the name of its
    /// top-level folder, below <c>train</c>, <c>val</c> or <c>test</c> if the root has only those. In a shard it is the content of the
    /// <c>.cls</c> member with the same key, or the field <c>label</c> of the <c>.json</c> member. Hidden files are ignored.
    /// </summary>
    /// <param name="path">An image, a shard, a folder, a pattern with <c>*</c>, or shards such as <c>train-{000..009}.tar</c>.</param>
    /// <exception cref="FileNotFoundException">The path matches no image.</exception>
    /// <exception cref="InvalidDataException">A shard is truncated or damaged.</exception>
    public static IReadOnlyList<ImageEntry> Open(string path)
    {
        ArgumentNullException.ThrowIfNull(path);
        var images = new List<ImageEntry>();
        long unpacked = 0;
        foreach (string part in Expand(path))
        {
            var remote = RemoteFiles.Of(part);
            (string root, string[] names) = remote?.List(IsHidden) ?? (File.Exists(part) ? (part, [""]) : LocalFiles.List(part, IsHidden));
            int depth = (remote is null ? FindSplits(root) : FindSplits(remote)) is null ? 0 : 1;
            foreach (string name in names)
            {
                string file = remote is null ? LocalFiles.Join(root, name) : Path.Join(root, name);
                string[] folders = name.Split('/')[..^1];
                (DataFile? stored, string? label) = (remote?.Describe(name), folders.ElementAtOrDefault(depth));
                if (TarShard.IsShard(file)) images.AddRange(TarShard.Read(file, stored?.Open ?? (() => File.OpenRead(file)), ref unpacked));
                else if (IsImage(file)) images.Add(stored is null ? new(file, label) : new(stored, label));
            }
        }

        return images.Count > 0
            ? images
            : throw new FileNotFoundException($"{path} has no PNG or JPEG images, and no shards of them", path);
    }

    /// <summary>Lists images, as <see cref="Open"/> does, in a table with the columns <c>path</c> and <c>label</c>.</summary>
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

    /// <summary>
    /// Returns the subfolders of a folder that holds only <c>train</c> and perhaps <c>val</c> (<c>valid</c>, <c>validation</c>) and
    /// <c>test</c>; null for any other path, including one where these are the names of classes.
    /// </summary>
    public static (string Train, string? Validation, string? Test)? FindSplits(string path)
    {
        if (ObjectStore.Of(path) is not null)
        {
            return path.AsSpan().ContainsAny('*', '?') || TarShard.IsShard(path) || IsImage(path)
                ? null
                : FindSplits(RemoteFiles.Of(path)!);
        }

        return Directory.Exists(path)
            ? FindSplits(
                Directory.GetDirectories(path),
                static train => Directory.EnumerateDirectories(train).Any() || Directory.EnumerateFiles(train).Any(TarShard.IsShard))
            : null;
    }

    internal static bool IsImage(string name) => Extensions.Contains(Path.GetExtension(name));

    internal static bool IsHidden(string name) => name is ['.', ..] or "__MACOSX" or "@eaDir";

    private static (string Train, string? Validation, string? Test)? FindSplits(RemoteFiles remote)
    {
        string[][] paths = [.. remote.List(IsHidden).Names.Select(static name => name.Split('/')).Where(static parts => parts.Length > 1)];
        return FindSplits(
            paths.Select(static parts => parts[0]).Distinct().Select(folder => Path.Join(remote.Root, folder)),
            train => paths.Any(parts => parts[0] == Path.GetFileName(train) && (parts.Length > 2 || TarShard.IsShard(parts[1]))));
    }

    private static (string Train, string? Validation, string? Test)? FindSplits(IEnumerable<string> all, Func<string, bool> holdsClasses)
    {
        string[] folders = [.. all.Where(static folder => !IsHidden(Path.GetFileName(folder))).Order()];
        (string? train, string? validation, string? test) = (Named("train", "training"), Named(Validation), Named("test", "testing"));
        return train is not null && folders.Length == new[] { train, validation, test }.Count(static folder => folder is not null)
            && holdsClasses(train)
            ? (train, validation, test)
            : null;

        string? Named(params string[] names) =>
            folders.FirstOrDefault(folder => names.Contains(Path.GetFileName(folder), StringComparer.OrdinalIgnoreCase));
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

    [GeneratedRegex(@"\{([0-9]{1,9})\.\.([0-9]{1,9})\}")]
    private static partial Regex Range();
}
