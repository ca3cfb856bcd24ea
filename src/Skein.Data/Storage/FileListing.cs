using Skein.Core.Files;
using Skein.Data.Tables;

namespace Skein.Data.Storage;

/// <summary>The files that a table's path, pattern or URL names. Nothing is listed before it is needed. Not thread-safe.</summary>
internal sealed class FileListing
{
    // Iceberg's first metadata file sorts before most of its manifests, or with a "v" after them.
    private const int FirstPage = 1000;

    private readonly ObjectStore? store;
    private readonly string[] pattern;
    private readonly Lazy<RemoteFiles?> remote;

    public FileListing(string path)
    {
        store = ObjectStore.Of(path);
        Path = store?.Normalize(path) ?? path;
        remote = new(() => RemoteFiles.Of(path));
        (Root, pattern) = LocalFiles.SplitPattern(store is null ? LocalPath.Checked(path, "the data") : Path);
    }

    public string Path { get; }

    /// <summary>The file or folder that names are relative to.</summary>
    public string Root { get; }

    /// <summary>The root in the form of <see cref="PlaceOf"/>.</summary>
    public string Place => field ??= PlaceOf("");

    /// <summary>Whether the path names one file, whose relative name is empty.</summary>
    public bool IsSingle => remote.Value?.IsSingle ?? File.Exists(Path);

    /// <summary>The names in natural order, without hidden files.</summary>
    /// <exception cref="FileNotFoundException">The root does not exist.</exception>
    public string[] Names
    {
        get
        {
            if (IsSingle) return field ??= [""];
            return field ??= IsPinned ? PinnedFiles.List("table", Path, ListNames) : ListNames();
        }
    }

    /// <summary>Whether a running job gets the names that it began with.</summary>
    public bool IsPinned { get; init; }

    /// <summary>The files that the pattern matches only in another letter case.</summary>
    public PatternCase Case => new(Path, remote.Value, IsHidden);

    public static string FolderOf(string name) => name[..Math.Max(0, name.LastIndexOf('/'))];

    /// <summary>Returns a name's URL, or its absolute path after following links, with '/' between its parts only.</summary>
    public string PlaceOf(string name) => (store is null
        ? LocalPath.Resolve(LocalFiles.Join(Root == "" ? "." : Root, name)).Replace(System.IO.Path.DirectorySeparatorChar, '/')
        : $"{Root.TrimEnd('/')}/{name}").TrimEnd('/');

    /// <summary>Whether the pattern matches a name, which need not exist.</summary>
    public bool Matches(string name) => RemoteFiles.Matches(pattern, name.Split('/'));

    /// <summary>Whether a folder, given as a place with a final slash, lies wholly within the path.</summary>
    public bool Covers(string folder) =>
        folder.StartsWith($"{Place}/", StringComparison.Ordinal) && (Root == Path || folder.Length > Place.Length + 1);

    /// <summary>Whether a folder, given as a place with a final slash, has a file whose name fits; null accepts any.</summary>
    public bool HasFile(string folder, Func<string, bool>? fits)
    {
        if (store is null) return Directory.Exists(folder) && (fits is null || Directory.EnumerateFiles(folder).Any(Fits));
        if (remote.IsValueCreated && Covers($"{FolderOf(folder[..^1])}/")) return remote.Value!.In(folder).Any(IsMarked);
        StoredObject[] first = [.. store.List(folder).Take(FirstPage)];
        return first.Any(IsMarked) || (first.Length == FirstPage && store.List($"{folder}v").Take(FirstPage).Any(IsMarked));

        bool IsMarked(StoredObject file) => !file.Url.EndsWith('/') && Fits(file.Url);

        bool Fits(string file) => fits?.Invoke(file[folder.Length..]) != false;
    }

    /// <summary>Returns the file names that start with an underscore in a folder, which is relative to the root.</summary>
    public IEnumerable<string> ListMarkers(string folder)
    {
        string place = $"{PlaceOf(folder)}/";
        if (store is null) return new DirectoryInfo(place).EnumerateFiles("_*").Select(static file => file.Name);
        IEnumerable<StoredObject> files = Covers(place) ? remote.Value!.In(place) : store.List($"{place}_");
        return files.Select(file => file.Url[place.Length..]).Where(static name => name.StartsWith('_') && !name.Contains('/'));
    }

    /// <exception cref="FileNotFoundException">There is no such file.</exception>
    public DataFile Describe(string name) => remote.Value?.Describe(name) ?? DescribeLocal(LocalFiles.Join(Root, name), FolderOf(name));

    /// <summary>Returns the files' sizes lazily, in no particular order, without opening any.</summary>
    public IEnumerable<long> ListLengths()
    {
        if (remote.Value is { } files) return Names.Select(name => files.Describe(name).Length);
        IEnumerable<string> names = IsSingle ? Names : LocalFiles.Enumerate(Path, IsHidden);
        return names.Select(name => new FileInfo(LocalPath.Resolve(LocalFiles.Join(Root, name))).Length);
    }

    /// <summary>Whether a file starts as Parquet does; null if it is empty.</summary>
    public bool? IsParquet(string name)
    {
        // Opening a pipe would block.
        if ((remote.Value?.Describe(name).Length ?? new FileInfo(LocalFiles.Join(Root, name)).Length) == 0) return null;
        try
        {
            return FileFormats.IsParquet(Describe(name));
        }
        catch (Exception error) when (error is UnauthorizedAccessException or FileNotFoundException)
        {
            return false;
        }
    }

    private string[] ListNames() => (remote.Value?.List(IsHidden) ?? LocalFiles.List(Path, IsHidden)).Names;

    private static bool IsHidden(string name) => name is ['.', ..] or ['~', '$', ..] || (name[0] == '_' && !name.Contains('='));

    private static DataFile DescribeLocal(string path, string folder)
    {
        using FileStream file = Open();
        return file.CanSeek
            ? new(path, file.Length, Open, folder) { Version = DataVersion.Of(file) }
            : throw new InvalidDataException($"{path} is a pipe, but a table is read more than once; save it to a file first");

        FileStream Open() => new(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
    }
}
