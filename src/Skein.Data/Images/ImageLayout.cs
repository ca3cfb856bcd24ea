using System.Text.RegularExpressions;

namespace Skein.Data.Images;

/// <summary>The split that an image is in.</summary>
internal enum ImageSplit
{
    /// <summary>Its set has no splits.</summary>
    None,
    Training,
    Validation,
    Test,

    /// <summary>Its set has splits, and it lies beside them.</summary>
    Other,
}

/// <summary>Tells from the names of a folder's images and shards which of its subfolders are splits, and which are classes.</summary>
internal sealed partial class ImageLayout
{
    private readonly Dictionary<string, ImageSplit> splits;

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
    public string? FolderOf(ImageSplit split) =>
        level == 0 ? splits.FirstOrDefault(entry => entry.Value == split && !TarShard.IsShard(entry.Key)).Key : null;

    /// <summary>Returns a file's split, and the folder that names its class.</summary>
    public (ImageSplit Split, string? Label) Of(string name)
    {
        string[] path = name.Split('/');
        string[] folders = path[..^1];
        if (splits.Count == 0) return (ImageSplit.None, folders.FirstOrDefault());
        ImageSplit split = splits.GetValueOrDefault(path.ElementAtOrDefault(level) ?? "", ImageSplit.Other);
        // Unpacking train.zip often gives train/train.
        return (split, level == 1 ? folders.FirstOrDefault() : folders.ElementAtOrDefault(folders is [var a, var b, ..] && a == b ? 2 : 1));
    }

    /// <summary>Returns the split that a name such as <c>seg_train</c> or <c>val2017</c> stands for, and its other words.</summary>
    public static (ImageSplit Split, string Words) Parse(string name)
    {
        string[] words = [.. Word().Matches(name).Select(static word => word.Value.ToLowerInvariant())];
        ImageSplit[] named = [.. words.Select(SplitOf).Where(static split => split != ImageSplit.None)];
        IEnumerable<string> rest = words.Where(static word =>
            SplitOf(word) == ImageSplit.None && word is not ("set" or "data" or "dataset" or "images" or "imgs"));
        return (named is [var only] ? only : ImageSplit.None, string.Join(' ', rest));
    }

    private static ImageSplit SplitOf(string word) => word switch
    {
        "train" or "training" or "trainset" or "trn" => ImageSplit.Training,
        "val" or "valid" or "validation" or "validate" or "valset" or "dev" or "eval" or "evaluation" => ImageSplit.Validation,
        "test" or "testing" or "testset" or "holdout" or "tst" => ImageSplit.Test,
        _ => ImageSplit.None,
    };

    private static bool IsShard(string[] path) => TarShard.IsShard(path[^1]);

    private static Dictionary<string, ImageSplit> FindAtTop(string[][] paths)
    {
        ILookup<string, string[]> tops = paths.ToLookup(static path => path[0]);
        var named = tops.Select(static top => (top.Key, Name: Parse(top.Key))).Where(static top => top.Name.Split != ImageSplit.None)
            .OrderBy(static top => top.Name.Split).ToList();
        var first = named.Find(top => tops[top.Key].Any(static path => path.Length > 2 || IsShard(path)));
        if (first.Key is null) return [];

        // "train" is also a vehicle, so one such folder among others is a split only if another has the same classes.
        var found = named.Where(top => top.Name.Words == first.Name.Words)
            .ToDictionary(static top => top.Key, static top => top.Name.Split);
        HashSet<string> classes = [.. tops[first.Key].Where(static path => path.Length > 2).Select(static path => path[1])];
        return found.Count == tops.Count || found.Values.Distinct().Count() > 1
            || paths.Any(path => path.Length > 2 && !found.ContainsKey(path[0]) && classes.Contains(path[1]))
            ? found
            : [];
    }

    private static Dictionary<string, ImageSplit> FindInClasses(string[][] paths)
    {
        Dictionary<string, ImageSplit> found = paths.Where(static path => path.Length > 2).Select(static path => path[1]).Distinct()
            .Where(static name => Parse(name) is (not ImageSplit.None, ""))
            .ToDictionary(static name => name, static name => Parse(name).Split);
        return found.Values.Distinct().Count() > 1 && paths.GroupBy(static path => path[0]).All(inClass =>
            inClass.Any(path => path.Length > 2 && found.GetValueOrDefault(path[1]) == ImageSplit.Training))
            ? found
            : [];
    }

    [GeneratedRegex(@"\p{Lu}?\p{Ll}+|\p{Lu}+(?!\p{Ll})")]
    private static partial Regex Word();
}
