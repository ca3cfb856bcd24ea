using System.IO.Enumeration;
using Skein.Data.Tables;

namespace Skein.Data.Storage;

/// <summary>The objects that a URL names: one object, those below a prefix, or those that match a pattern, as for local paths.</summary>
/// <remarks>
/// Objects are downloaded into the cache in pieces of 8 MiB. Each process downloads a table's files of up to 8 MiB eight at a time, if the
/// cache has room for them.
/// </remarks>
internal sealed class RemoteFiles
{
    private readonly ObjectStore store;
    private readonly string[] pattern;
    private readonly Dictionary<string, StoredObject> objects;
    private ILookup<string, StoredObject>? byFolder;

    private RemoteFiles(ObjectStore store, string url)
    {
        (this.store, (Root, pattern)) = (store, LocalFiles.SplitPattern(url));
        int wildcard = url.AsSpan().IndexOfAny('*', '?');
        if (wildcard < 0 && !url.EndsWith('/') && store.Find(url) is { } single)
        {
            objects = new() { [""] = single };
            return;
        }

        string folder = $"{Root.TrimEnd('/')}/";
        // Some programs create an empty object for each folder.
        objects = store.List(wildcard < 0 ? folder : url[..wildcard]).Where(static found => !found.Url.EndsWith('/'))
            .ToDictionary(found => found.Url[folder.Length..]);
        if (objects.Count == 0) throw new FileNotFoundException($"{url} does not exist", url);
    }

    /// <summary>The URL that names are relative to.</summary>
    public string Root { get; }

    /// <summary>Whether the URL names one object, whose relative name is empty.</summary>
    public bool IsSingle => objects.ContainsKey("");

    /// <summary>Lists a URL; returns null for a local path.</summary>
    /// <exception cref="FileNotFoundException">There is no such object or prefix.</exception>
    public static RemoteFiles? Of(string path) => ObjectStore.Of(path) is { } store ? new(store, store.Normalize(path)) : null;

    /// <summary>Returns the matching names in natural order, without hidden files and the contents of hidden folders.</summary>
    public (string Root, string[] Names) List(Func<string, bool> isHidden) =>
        (Root, IsSingle ? [""] : LocalFiles.InNaturalOrder(Enumerate(isHidden)));

    /// <summary>Returns the same names in no order. The objects were listed by the URL up to its first wildcard, in its case.</summary>
    public IEnumerable<string> Enumerate(Func<string, bool> isHidden, bool ignoresCase = false) => objects.Keys.Where(name =>
    {
        string[] parts = name.Split('/', StringSplitOptions.RemoveEmptyEntries);
        return !parts.Any(isHidden) && Matches(pattern, parts, ignoresCase);
    });

    /// <summary>Returns the listed objects directly in a folder, given as a URL with a final slash.</summary>
    public IEnumerable<StoredObject> In(string folder) =>
        (byFolder ??= objects.Values.ToLookup(static found => FileListing.FolderOf(found.Url)))[folder[..^1]];

    /// <summary>Returns an object, which may be newer than the listing.</summary>
    /// <exception cref="FileNotFoundException">There is no such object.</exception>
    public DataFile Describe(string name)
    {
        StoredObject source = objects.GetValueOrDefault(name) ?? store.Find($"{Root.TrimEnd('/')}/{name}")
            ?? throw new FileNotFoundException($"{Root} has no {name}");
        return new RemoteObject(store, source).ToFile(FileListing.FolderOf(name));
    }

    public static bool Matches(ReadOnlySpan<string> pattern, ReadOnlySpan<string> parts, bool ignoresCase = false)
    {
        if (pattern.IsEmpty || parts.IsEmpty) return pattern.IsEmpty && parts.IsEmpty;
        if (pattern[0] == "**")
        {
            return pattern.Length == 1 || Matches(pattern[1..], parts, ignoresCase) || Matches(pattern, parts[1..], ignoresCase);
        }

        return FileSystemName.MatchesSimpleExpression(pattern[0], parts[0], ignoresCase) && Matches(pattern[1..], parts[1..], ignoresCase);
    }
}
