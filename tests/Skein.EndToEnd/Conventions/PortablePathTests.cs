using System.ComponentModel;
using System.IO.Enumeration;
using System.Text;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A clone on Windows or macOS can hold every file of the repository.</summary>
[Trait("Tier", "Quick")]
public sealed partial class PortablePathTests : IDisposable
{
    // Windows allows 259 characters for a file and 247 for a folder. This leaves over 100 for the folder of the clone.
    private const int MaxPathLength = 140;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-paths-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Windows_and_macOS_can_hold_every_tracked_path()
    {
        TrackedFile[] files = await ListWithGitAsync(Repository.Root) ?? ListWithoutGit(Repository.Root);

        Assert.Contains(new TrackedFile("tests/Skein.EndToEnd/Skein.EndToEnd.csproj"), files);
        string[] problems = [.. FindProblems(files)];
        Assert.True(problems.Length == 0, $"A clone on Windows or macOS would be incomplete:\n{string.Join('\n', problems)}");
    }

    [Theory]
    [InlineData("only in case", "docs/Index.md", "docs/index.md")]
    [InlineData("only in case", "eng/checkout", "eng/Checkout/Program.cs")]
    [InlineData("only in case", "src/Data/a.cs", "src/data/b.cs")]
    [InlineData("ASCII", "docs/caf\u00e9.md")]
    [InlineData("ASCII", "cafe\u0301/menu.md")]
    [InlineData("device", "CON")]
    [InlineData("device", "data/NUL.txt")]
    [InlineData("device", "src/aux/a.cs", "src/aux/b.cs")]
    [InlineData("device", "Com1.tar.gz")]
    [InlineData("device", "lpt9 .txt")]
    [InlineData("character", "logs/12:30.txt")]
    [InlineData("character", "what?/a.md")]
    [InlineData("character", "a\\b")]
    [InlineData("character", "a\tb")]
    [InlineData("dot or a space", "notes.")]
    [InlineData("dot or a space", "old /a.md")]
    public void A_bad_name_is_refused_once(string reason, params string[] paths) =>
        Assert.Contains(reason, Assert.Single(FindProblems([.. paths.Select(static path => new TrackedFile(path))])));

    [Fact]
    public void A_link_and_a_long_path_are_refused()
    {
        Assert.Contains("link", Assert.Single(FindProblems([new("docs/latest", IsLink: true)])));
        Assert.Contains("141", Assert.Single(FindProblems([new($"docs/{new string('a', 136)}")])));
    }

    [Fact]
    public void Similar_names_are_accepted()
    {
        string[] paths = [".ci/run", "Console.cs", "com10", "src/null.cs", "a.con", "a b/c", "docs/Index.md", "index.md", new('a', 140)];
        Assert.Empty(FindProblems([.. paths.Select(static path => new TrackedFile(path))]));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task A_source_archive_is_listed_with_its_links_and_without_ignored_folders()
    {
        Directory.CreateDirectory(Path.Combine(folder, "src", "obj"));
        await File.WriteAllTextAsync(Path.Combine(folder, ".gitignore"), "obj/\n");
        await File.WriteAllTextAsync(Path.Combine(folder, "src", "a.cs"), "");
        await File.WriteAllTextAsync(Path.Combine(folder, "src", "obj", "a.dll"), "");
        Directory.CreateSymbolicLink(Path.Combine(folder, "link"), "src");

        Assert.Null(await ListWithGitAsync(folder));
        Assert.Equal(
            [new(".gitignore"), new("link", IsLink: true), new TrackedFile("src/a.cs")],
            ListWithoutGit(folder).OrderBy(static file => file.Path, StringComparer.Ordinal));
    }

    private static IEnumerable<string> FindProblems(TrackedFile[] files)
    {
        foreach ((string path, bool isLink) in files)
        {
            if (isLink) yield return $"{path} is a symbolic link, which Git for Windows checks out as a text file";
            if (path.Length > MaxPathLength) yield return $"{path} has {path.Length} characters, but at most {MaxPathLength} are safe";
        }

        string[] paths = [.. files.SelectMany(static file => ListWithParents(file.Path)).Distinct()];
        foreach (string path in paths)
        {
            if (FindProblem(name: path.Split('/')[^1]) is { } problem) yield return $"{path} {problem}";
        }

        foreach (IGrouping<string, string> same in paths.GroupBy(static path => path, StringComparer.OrdinalIgnoreCase))
        {
            if (same.Count() > 1) yield return $"{string.Join(" and ", same)} differ only in case";
        }
    }

    private static string? FindProblem(string name)
    {
        // The tests run with invariant globalization, which cannot normalize text. Names in ASCII have only one form.
        if (!Ascii.IsValid(name)) return "is not ASCII, so macOS may confuse it with the same name in another Unicode normalization";
        if (ForbiddenCharacter().IsMatch(name)) return "has a character that Windows forbids";
        if (DeviceName().IsMatch(name)) return "is the name of a device on Windows";
        return name[^1] is '.' or ' ' ? "ends with a dot or a space, which Windows removes" : null;
    }

    private static IEnumerable<string> ListWithParents(string path)
    {
        string[] names = path.Split('/');
        return Enumerable.Range(1, names.Length).Select(count => string.Join('/', names[..count]));
    }

    /// <returns>Null if the folder is not a clone, or Git is missing or cannot read it.</returns>
    private static async Task<TrackedFile[]?> ListWithGitAsync(string root)
    {
        const string LinkMode = "120000";
        if (!Path.Exists(Path.Combine(root, ".git"))) return null;
        try
        {
            await using var git = SkeinProcess.StartIn(root, "git", [], "ls-files", "--stage", "-z");
            if (await git.ExitAsync() != 0) return null;

            // Each entry is "MODE HASH STAGE<tab>PATH".
            string[] entries = string.Join('\n', git.Output).Split('\0', StringSplitOptions.RemoveEmptyEntries);
            return [.. entries.Select(static entry => new TrackedFile(entry.Split('\t', 2)[1], IsLink: entry.Split(' ')[0] == LinkMode))];
        }
        catch (Win32Exception)
        {
            return null;
        }
    }

    private static TrackedFile[] ListWithoutGit(string root)
    {
        string[] ignored = [".git", .. File.ReadLines(Path.Combine(root, ".gitignore")).Select(static line => line.Trim('/'))];
        List<TrackedFile> files = [];
        AddFiles(new DirectoryInfo(root), "");
        return [.. files];

        void AddFiles(DirectoryInfo directory, string prefix)
        {
            foreach (FileSystemInfo entry in directory.EnumerateFileSystemInfos())
            {
                if (ignored.Any(pattern => FileSystemName.MatchesSimpleExpression(pattern, entry.Name, ignoreCase: false))) continue;
                bool isLink = entry.LinkTarget is not null;
                if (entry is DirectoryInfo child && !isLink) AddFiles(child, $"{prefix}{entry.Name}/");
                else files.Add(new($"{prefix}{entry.Name}", isLink));
            }
        }
    }

    [GeneratedRegex("""[<>:"\\|?*\x00-\x1f]""")]
    private static partial Regex ForbiddenCharacter();

    [GeneratedRegex(@"^(CON|PRN|AUX|NUL|COM\d|LPT\d|CONIN\$|CONOUT\$) *(\.|$)", RegexOptions.IgnoreCase)]
    private static partial Regex DeviceName();

    /// <summary>A file's path from the repository's root, with slashes.</summary>
    private sealed record TrackedFile(string Path, bool IsLink = false);
}
