using System.IO.Enumeration;
using System.Text.RegularExpressions;
using Skein.Data.Storage.Lake;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Video;

namespace Skein.Data.Tables;

/// <summary>A file of a table, in any storage.</summary>
/// <param name="Name">The path or URL, whose extension helps to choose the format.</param>
/// <param name="Length">The size in bytes.</param>
/// <param name="Open">Opens a new seekable stream.</param>
/// <param name="Folder">
/// The folders between the table's root and the file, joined by '/'. Those like <c>year=2024</c> become columns.
/// </param>
internal sealed record DataFile(string Name, long Length, Func<Stream> Open, string Folder = "")
{
    /// <summary>Changes whenever the content does; empty if unknown.</summary>
    internal string Version { get; init; } = "";

    /// <summary>The file's entry in a lake table, whose columns replace those of the file and of <see cref="Folder"/>; or null.</summary>
    internal LakeFile? Lake { get; init; }

    /// <summary>Downloads a small remote file, and returns whether the cache had room for it. Null for other files.</summary>
    internal Func<bool>? TryCache { get; init; }

    /// <summary>The file in its store; null for a local one.</summary>
    internal RemoteObject? Remote { get; init; }
}

/// <summary>Expands a path, folder or pattern to table files, in natural order (part-2 before part-10).</summary>
internal static partial class LocalFiles
{
    // The system keeps these at the root of a volume, and only an administrator may open them.
    private static readonly string[] SystemFolders = ["lost+found", "System Volume Information", "$RECYCLE.BIN"];

    /// <summary>Lists a table's files, and adds a note about any others.</summary>
    /// <param name="path">A file, folder, pattern or URL.</param>
    /// <param name="notices">Receives the notes.</param>
    /// <param name="mixesCodecs">Whether Zstandard and bzip2 files count beside other tables too. Stored runs ignored them there.</param>
    public static IReadOnlyList<DataFile> Find(string path, List<Notice> notices, bool mixesCodecs = false)
    {
        var listing = new FileListing(path) { IsPinned = true };
        if (LakeTables.Find(listing, notices) is { } live) return live;
        if (listing.IsSingle) return [listing.Describe("")];
        MappedParts.RefuseUnfinished(listing);
        string[] names = DatabricksCommits.Filter(listing, notices);

        // Hive and Athena write Parquet without an extension. One numbered part stands for all, since each look may be a download.
        HashSet<string> parquet = [.. names.Where(static name => FileFormats.ExtensionOf(name) is "" or ['.', 'c', '0', _, _])
            .GroupBy(static name => PartName().IsMatch(Path.GetFileName(name)) ? "" : name)
            .Where(parts => parts.Select(listing.IsParquet).OfType<bool>().FirstOrDefault()).SelectMany(static parts => parts)];

        var contents = new ContentNames(listing);
        int bestPlain = parquet.Count > 0 ? 2 : names.Select(FileFormats.Likelihood).DefaultIfEmpty().Max();
        bool unpacks = mixesCodecs || (bestPlain < 2 && names.Any(name => FileFormats.Likelihood(contents.Translate(name)) > bestPlain));

        // Beside real tables, .txt and .json files are notes and metadata.
        int best = names.Select(Likelihood).Append(listing.Root == listing.Path ? 1 : 0).Max();
        ILookup<bool, string> isTable = names.ToLookup(name => Likelihood(name) == best);
        if (!isTable[true].Any())
        {
            string advice = ClipNames.AdviseOn(names) + listing.Case.Advise();
            throw new FileNotFoundException($"{path} has no CSV, TSV, Parquet, Arrow, JSON Lines or xlsx files{advice}", path);
        }

        listing.Case.Note(notices.Add);
        if (isTable[false].Any())
        {
            notices.Add(
                NoticeCode.UnusedFile,
                $"ignored {Plural.Count(isTable[false].Count(), "other file")} in {path}, such as {isTable[false].First()}");
        }

        return [.. isTable[true].Select(listing.Describe)];

        int Likelihood(string name) => parquet.Contains(name) ? 2 : FileFormats.Likelihood(unpacks ? contents.Translate(name) : name);
    }

    /// <summary>
    /// Lists the files below a folder, or those that match a pattern, relative to the folder that it starts with. Their names are joined by
    /// '/' on every system, so that labels, partitions and the order of the files do not depend on it.
    /// </summary>
    public static (string Root, string[] Names) List(string path, Func<string, bool> isHidden) =>
        (SplitPattern(path).Root, InNaturalOrder(Enumerate(path, isHidden)));

    /// <summary>Returns the names of <see cref="List"/> lazily, in no particular order.</summary>
    public static IEnumerable<string> Enumerate(string path, Func<string, bool> isHidden, bool ignoresCase = false)
    {
        (string root, string[] pattern) = SplitPattern(path);
        string folder = root == "" ? "." : root;
        if (!Directory.Exists(folder)) throw new FileNotFoundException($"{path} does not exist", path);
        IEnumerable<string> names = Match(folder, "", pattern, isHidden, ignoresCase, 0);
        // Only a pattern with several ** can match a file in two ways, and finding those means holding every name.
        return pattern.Count(static part => part == "**") > 1 ? names.Distinct() : names;
    }

    /// <summary>Separates a path or URL into the folder before its first wildcard, and the parts of the pattern below that.</summary>
    public static (string Root, string[] Pattern) SplitPattern(string path)
    {
        // The root may have a question mark of its own, as in \\?\C:\data, and need not end with a separator, as in C:*.csv.
        string slashed = path.Replace(Path.DirectorySeparatorChar, '/');
        int start = Path.GetPathRoot(path.AsSpan()).Length, wildcard = Path.Exists(path) ? -1 : path.IndexOfAny(['*', '?'], start);
        string root = wildcard < 0 ? path : path[..Math.Max(start, slashed.LastIndexOf('/', wildcard) + 1)];
        return (root, wildcard < 0 ? ["**"] : slashed[root.Length..].Replace("**.", "**/*.").Split('/'));
    }

    /// <summary>Returns the path of a name from <see cref="List"/>, with this system's separators.</summary>
    public static string Join(string root, string name) => Path.Join(root, name.Replace('/', Path.DirectorySeparatorChar));

    public static string[] InNaturalOrder(IEnumerable<string> names) =>
        [.. names.OrderBy(NaturalKey, StringComparer.Ordinal).ThenBy(static name => name, StringComparer.Ordinal)];

    public static string NaturalKey(string name) => Digits().Replace(name, static run => run.Value.PadLeft(20, '0'));

    private static IEnumerable<string> Match(
        string root, string relative, string[] pattern, Func<string, bool> isHidden, bool ignoresCase, int depth)
    {
        if (depth > 32) throw new InvalidDataException($"{Path.Join(root, relative)} is over 32 folders deep; look for a loop of links");
        if (pattern is ["**", _, ..])
        {
            foreach (string found in Match(root, relative, pattern[1..], isHidden, ignoresCase, depth)) yield return found;
        }

        // Unlike a FileInfo, a name needs no system call of its own. A folder that matches only in another case is no part of the data.
        var entries = new FileSystemEnumerable<(string, bool)>(
            Join(root, relative), static (ref entry) => (entry.FileName.ToString(), entry.IsDirectory),
            new() { AttributesToSkip = 0, IgnoreInaccessible = ignoresCase });
        string[] below = pattern[0] == "**" ? pattern : pattern[1..];
        foreach ((string name, bool isFolder) in entries)
        {
            string child = relative == "" ? name : $"{relative}/{name}";
            if (isHidden(name) || !FileSystemName.MatchesSimpleExpression(pattern[0], name, ignoresCase)) continue;
            if (!isFolder && pattern.Length == 1) yield return child;
            if (!isFolder || below is [] || SystemFolders.Contains(name)) continue;
            foreach (string found in Match(root, child, below, isHidden, ignoresCase, depth + 1)) yield return found;
        }
    }

    [GeneratedRegex("^(part-|[0-9]{6,8}_)[0-9]")]
    private static partial Regex PartName();

    [GeneratedRegex("[0-9]+")]
    private static partial Regex Digits();
}
