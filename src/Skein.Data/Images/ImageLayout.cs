namespace Skein.Data.Images;

/// <summary>Tells from the names of a folder's images and shards which of its subfolders are splits, and which are classes.</summary>
/// <remarks>
/// Class folders are searched recursively, and the top-level folder names the class. Split folders such as train, val, dev and test may lie
/// above or inside the class folders.
/// </remarks>
internal sealed class ImageLayout
{
    private readonly Dictionary<string, RowRole> splits;

    // The level of the splits: 0 in train/cat/1.png, and 1 in cat/train/1.png.
    private readonly int level;

    /// <param name="names">The files relative to the folder, joined by '/'.</param>
    public ImageLayout(IEnumerable<string> names)
    {
        string[][] paths = [.. names.Select(static name => name.Split('/')).Where(static path => path.Length > 1 || IsShard(path))];
        splits = FindAtTop(paths);
        if (splits.Count == 0) (splits, level) = (FindInClasses(paths), 1);
    }

    /// <summary>Returns the top-level folder that holds a split, or null.</summary>
    public string? FolderOf(RowRole? split) =>
        level == 0 ? splits.FirstOrDefault(entry => entry.Value == split && !TarShard.IsShard(entry.Key)).Key : null;

    /// <summary>Returns a file's split as in <see cref="ImageEntry.Split"/>, and the folder that names its class.</summary>
    public (RowRole? Split, string? Label) Of(string name)
    {
        string[] path = name.Split('/');
        string[] folders = path[..^1];
        if (splits.Count == 0) return (null, folders.FirstOrDefault());
        RowRole split = splits.GetValueOrDefault(path.ElementAtOrDefault(level) ?? "", RowRole.LeftOut);
        return (split, folders.ElementAtOrDefault(FindClassLevel(folders)));
    }

    /// <summary>Returns the first folder of a file below those of its class and its split that may name a group, or null.</summary>
    public string? FindSubfolder(string name)
    {
        string[] folders = name.Split('/')[..^1];
        int classLevel = FindClassLevel(folders);
        int first = splits.Count > 0 && level == 1 ? 2 : classLevel + 1;
        // Unpacking cat.zip often gives cat/cat.
        return folders.Skip(first).FirstOrDefault(folder => folder != folders[classLevel] && !ImageSplits.IsGenericFolder(folder));
    }

    private static bool IsShard(string[] path) => TarShard.IsShard(path[^1]);

    private static Dictionary<string, RowRole> FindAtTop(string[][] paths)
    {
        ILookup<string, string[]> tops = paths.ToLookup(static path => path[0]);
        var named = tops.Select(static top => (top.Key, Name: SplitNames.Parse(top.Key)))
            .Where(static top => top.Name.Split is not null).OrderBy(static top => top.Name.Split).ToList();
        var first = named.Find(top => tops[top.Key].Any(static path => path.Length > 2 || IsShard(path)));
        if (first.Key is null) return [];

        // "train" is also a vehicle, so one such folder among others is a split only if another has the same classes.
        var found = named.Where(top => top.Name.Words == first.Name.Words)
            .ToDictionary(static top => top.Key, static top => top.Name.Split!.Value);
        HashSet<string> classes = [.. tops[first.Key].Where(static path => path.Length > 2).Select(static path => path[1])];
        return found.Count == tops.Count || found.Values.Distinct().Count() > 1
            || paths.Any(path => path.Length > 2 && !found.ContainsKey(path[0]) && classes.Contains(path[1]))
            ? found
            : [];
    }

    private static Dictionary<string, RowRole> FindInClasses(string[][] paths)
    {
        Dictionary<string, RowRole> found = paths.Where(static path => path.Length > 2).Select(static path => path[1]).Distinct()
            .Where(static name => SplitNames.Parse(name) is (not null, ""))
            .ToDictionary(static name => name, static name => SplitNames.Parse(name).Split!.Value);
        return found.Values.Distinct().Count() > 1 && paths.GroupBy(static path => path[0]).All(inClass =>
            inClass.Any(path => path.Length > 2 && found.GetValueOrDefault(path[1], RowRole.LeftOut) == RowRole.Training))
            ? found
            : [];
    }

    private int FindClassLevel(string[] folders)
    {
        if (splits.Count == 0 || level == 1) return 0;
        // Unpacking train.zip often gives train/train.
        return folders is [var outer, var inner, ..] && outer == inner ? 2 : 1;
    }
}
