using System.IO.Enumeration;
using System.Text.RegularExpressions;
using Skein.Collectives.Files;

namespace Skein.Data;

/// <summary>A file of a table, in any storage.</summary>
/// <param name="Name">The path or URL, whose extension helps to choose the format.</param>
/// <param name="Length">The size in bytes.</param>
/// <param name="Open">Opens a new seekable stream.</param>
/// <param name="Folder">
/// The folders between the table's root and the file, joined by '/'. Those like <c>year=2024</c> become columns.
/// </param>
public sealed record DataFile(string Name, long Length, Func<Stream> Open, string Folder = "")
{
    /// <summary>Changes whenever the content does; empty if unknown.</summary>
    internal string Version { get; init; } = "";
}

/// <summary>Expands a path, folder or pattern to table files, in natural order (part-2 before part-10).</summary>
internal static partial class LocalFiles
{
    // The system keeps these at the root of a volume, and only an administrator may open them.
    private static readonly string[] SystemFolders = ["lost+found", "System Volume Information", "$RECYCLE.BIN"];

    public static IReadOnlyList<DataFile> Find(string path, List<Notice> notices)
    {
        var remote = RemoteFiles.Of(path);
        if (remote?.IsSingle ?? File.Exists(LocalPath.Checked(path, "the data"))) return [remote?.Describe("") ?? Describe(path, "")];
        (string root, string[] all) = remote?.List(IsHidden) ?? List(path, IsHidden);
        if (remote?.HasFolder("_delta_log") ?? Directory.Exists(Path.Join(root, "_delta_log")))
        {
            throw new InvalidDataException(
                $"{path} is a Delta Lake table, whose files may include deleted rows; export it as plain Parquet");
        }

        // Beside real tables, .txt and .json files are notes and metadata.
        int best = all.Select(FileFormats.Likelihood).Append(root == path ? 1 : 0).Max();
        ILookup<bool, string> isTable = all.ToLookup(name => FileFormats.Likelihood(name) == best);
        if (!isTable[true].Any())
        {
            throw new FileNotFoundException($"{path} has no CSV, TSV, Parquet, Arrow, JSON Lines or xlsx files", path);
        }

        if (isTable[false].Any())
        {
            notices.Add(
                NoticeCode.UnusedFile, $"ignored {isTable[false].Count()} other file(s) in {path}, such as {isTable[false].First()}");
        }

        return [.. isTable[true].Select(name => remote?.Describe(name) ?? Describe(Join(root, name), FolderOf(name)))];
    }

    /// <summary>
    /// Lists the files below a folder, or those that match a pattern, relative to the folder that it starts with. Their names are joined by
    /// '/' on every system, so that labels, partitions and the order of the files do not depend on it.
    /// </summary>
    public static (string Root, string[] Names) List(string path, Func<string, bool> isHidden)
    {
        // The root may have a question mark of its own, as in \\?\C:\data, and need not end with a separator, as in C:*.csv.
        string slashed = path.Replace(Path.DirectorySeparatorChar, '/');
        int start = Path.GetPathRoot(path.AsSpan()).Length, wildcard = Directory.Exists(path) ? -1 : path.IndexOfAny(['*', '?'], start);
        string root = wildcard < 0 ? path : path[..Math.Max(start, slashed.LastIndexOf('/', wildcard) + 1)];
        string folder = root == "" ? "." : root;
        if (!Directory.Exists(folder)) throw new FileNotFoundException($"{path} does not exist", path);
        string[] pattern = wildcard < 0 ? ["**", "*"] : slashed[root.Length..].Replace("**.", "**/*.").Split('/');
        return (root, InNaturalOrder(Match(folder, "", pattern, isHidden, 0).Distinct()));
    }

    /// <summary>Returns the path of a name from <see cref="List"/>, with this system's separators.</summary>
    public static string Join(string root, string name) => Path.Join(root, name.Replace('/', Path.DirectorySeparatorChar));

    public static string[] InNaturalOrder(IEnumerable<string> names) =>
        [.. names.OrderBy(NaturalKey, StringComparer.Ordinal).ThenBy(static name => name, StringComparer.Ordinal)];

    public static string NaturalKey(string name) => Digits().Replace(name, static run => run.Value.PadLeft(20, '0'));

    private static string FolderOf(string name) => name[..Math.Max(0, name.LastIndexOf('/'))];

    private static bool IsHidden(string name) => name is ['.', ..] or ['~', '$', ..] || (name[0] == '_' && !name.Contains('='));

    private static List<string> Match(string root, string relative, string[] pattern, Func<string, bool> isHidden, int depth)
    {
        if (depth > 32) throw new InvalidDataException($"{Path.Join(root, relative)} is over 32 folders deep; look for a loop of links");
        if (pattern is ["**"]) pattern = ["**", "*"];
        List<string> found = pattern[0] == "**" ? Match(root, relative, pattern[1..], isHidden, depth) : [];
        foreach (FileSystemInfo entry in new DirectoryInfo(Join(root, relative)).GetFileSystemInfos())
        {
            string name = entry.Name, child = relative == "" ? name : $"{relative}/{name}";
            if (isHidden(name) || !FileSystemName.MatchesSimpleExpression(pattern[0], name, ignoreCase: false)) continue;
            if (entry is FileInfo && pattern.Length == 1) found.Add(child);
            if (entry is FileInfo || pattern.Length == 1 || SystemFolders.Contains(name)) continue;
            found.AddRange(Match(root, child, pattern[0] == "**" ? pattern : pattern[1..], isHidden, depth + 1));
        }

        return found;
    }

    private static DataFile Describe(string path, string folder)
    {
        using FileStream file = Open();
        return file.CanSeek
            ? new(path, file.Length, Open, folder) { Version = DataVersion.Of(file) }
            : throw new InvalidDataException($"{path} is a pipe, but a table is read more than once; save it to a file first");

        FileStream Open() => new(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
    }

    [GeneratedRegex("[0-9]+")]
    private static partial Regex Digits();
}
