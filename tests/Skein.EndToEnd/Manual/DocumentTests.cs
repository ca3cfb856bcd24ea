using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Microsoft.Extensions.FileSystemGlobbing;
using Skein.TestKit;
using Skein.Training;

namespace Skein.EndToEnd;

/// <summary>What documents name exists, their tables are complete, and their blocks are of kinds that tests look at.</summary>
[Trait("Tier", "Quick")]
public sealed partial class DocumentTests
{
    // Two are for looking things up, and no test may install Skein for the current user.
    private static readonly string[] PagesWithoutRun = ["docs/start/glossary.md", "docs/start/migrating.md", "docs/start/install.md"];

    [Fact]
    public void Files_that_a_document_names_exist()
    {
        Assert.Empty(
            from document in Document.All
            from Match name in NamedFile().Matches(ReadText(document.Path))
            where !Path.Exists(Repository.PathOf(name.Groups[1].Value))
            select $"{document.Path}: {name.Groups[1].Value}");
    }

    [Fact]
    public void Links_between_documents_lead_to_a_file_and_a_heading()
    {
        Assert.Empty(
            from document in Document.All
            from Match link in Link().Matches(ReadText(document.Path))
            where !Exists(FindTarget(document.Path, link), link.Groups["heading"].Value)
            select $"{document.Path}: {link.Value}");
    }

    // DocFX fails on any other link. Building the site takes minutes, so only .ci/run all does that.
    [Fact]
    public void Pages_of_the_site_link_only_to_its_files()
    {
        HashSet<string> site = ListSiteFiles();
        Assert.Contains("docs/start/install.md", site);
        Assert.Empty(
            from page in site
            where page.EndsWith(".md", StringComparison.Ordinal)
            from Match link in Link().Matches(ReadText(page))
            where !site.Contains(FindTarget(page, link))
            select $"{page}: {link.Value}");
    }

    [Fact]
    public void The_side_bar_lists_every_page()
    {
        IEnumerable<string> listed =
            from contents in Directory.GetFiles(Repository.PathOf("docs"), "toc.yml", SearchOption.AllDirectories)
            from Match entry in PageInContents().Matches(File.ReadAllText(contents))
            select ToRepositoryPath(Path.Combine(Path.GetDirectoryName(contents)!, entry.Groups[1].Value));
        IEnumerable<string> pages = Document.All.Select(static page => page.Path);
        Assert.Empty(pages.Where(static path => path.StartsWith("docs/", StringComparison.Ordinal)).Except(listed));
    }

    [Fact]
    public void Sources_name_only_pages_and_headings_that_exist()
    {
        Assert.Empty(
            from source in Directory.GetFiles(Repository.PathOf("src"), "*.cs", SearchOption.AllDirectories)
            from Match page in NamedPage().Matches(File.ReadAllText(source))
            where !Exists(page.Groups["file"].Value, page.Groups["heading"].Value)
            select $"{ToRepositoryPath(source)}: {page.Value}");
    }

    [Fact]
    public void Every_guide_shows_what_its_first_command_or_program_prints()
    {
        Assert.Empty(
            from page in Document.All
            where Guide().IsMatch(page.Path) && !PagesWithoutRun.Contains(page.Path)
            let first = page.Blocks.FirstOrDefault(static block => block.Language is "sh" or "csharp")
            where first is not { Outputs.Count: > 0 }
            select page.Path);
    }

    [Fact]
    public void Every_shown_output_belongs_to_a_block_that_a_test_runs()
    {
        CodeBlock[] blocks = [.. Document.All.SelectMany(static page => page.Blocks)];
        IEnumerable<CodeBlock> run = blocks.Where(static block => block is { Language: "sh" or "csharp", IsExample: false });
        IEnumerable<string> compared = run.SelectMany(static block => block.Outputs).Select(static output => output.Place);
        Assert.Empty(blocks.Where(static block => block.IsOutput).Select(static output => output.Place).Except(compared));
    }

    [Fact]
    public void Every_block_of_the_documents_is_of_a_kind_that_a_test_looks_at_and_marked_for_it()
    {
        string[] wrong =
        [
            .. Document.All.SelectMany(static document => document.Blocks).Where(static block => block.Language switch
            {
                "csharp" => block.Mark is not null && !block.Continues,
                "sh" => block.Mark is not null && !block.Continues && !block.IsExample,
                "text" => block.Mark is not null && !block.IsOutput,
                "diff" or "mermaid" or "xml" or "python" or "js" or "fsharp" => block.Mark is not null,
                _ => true,
            }).Select(static block => $"{block.Place}: {block.Language} {block.Mark}"),
            .. Document.All.Where(static document => 2 * document.Blocks.Count != Fence().Count(ReadText(document.Path)))
                .Select(static document => $"{document.Path}: a block that is indented or not closed"),
        ];
        Assert.Empty(wrong);
    }

    [Fact]
    public void Every_option_of_the_trainer_is_in_its_table_and_no_other()
    {
        IEnumerable<string> options = typeof(Trainer).GetProperties()
            .Where(static property => property.SetMethod is { IsPublic: true })
            .Select(static property => property.Name);
        Assert.Equal(options.Order(StringComparer.Ordinal), Rows("reference/trainer.md", "Options").Order(StringComparer.Ordinal));
    }

    private static string FindTarget(string page, Match link)
    {
        string file = link.Groups["file"].Value;
        return file.Length == 0 ? page : ToRepositoryPath(Path.Combine(Path.GetDirectoryName(Repository.PathOf(page))!, file));
    }

    private static bool Exists(string file, string heading)
    {
        if (!Path.Exists(Repository.PathOf(file))) return false;
        return heading.Length == 0 || Heading().Matches(ReadText(file)).Any(match => NameOf(match.Groups[1].Value) == heading);
    }

    /// <summary>Returns the files of the repository that <c>docfx.json</c> puts into the site.</summary>
    private static HashSet<string> ListSiteFiles()
    {
        JsonNode build = JsonNode.Parse(ReadText("docfx.json"))!["build"]!;
        IEnumerable<string> patterns =
            from files in build["content"]!.AsArray().Concat(build["resource"]!.AsArray())
            where files["src"] is null
            from pattern in files["files"]!.AsArray()
            select (string)pattern!;
        var matcher = new Matcher();
        matcher.AddIncludePatterns(patterns);
        return [.. matcher.GetResultsInFullPath(Repository.Root).Select(ToRepositoryPath)];
    }

    private static string ToRepositoryPath(string path) => Path.GetRelativePath(Repository.Root, path).Replace('\\', '/');

    // As GitHub names headings.
    private static string NameOf(string heading) => NoLetter().Replace(heading.ToLowerInvariant(), "").Replace(' ', '-');

    /// <summary>The code in the first columns of the table under a heading.</summary>
    private static IEnumerable<string> Rows(string page, string heading)
    {
        string section = ReadText($"docs/{page}").Split($"\n## {heading}\n")[1].Split("\n## ")[0];
        IEnumerable<string> rows = section.Split('\n').Where(static line => line.StartsWith('|')).Skip(1);
        IEnumerable<string> cells = rows.Select(static row => row.Split('|')[1]);
        return cells.SelectMany(static cell => Code().Matches(cell).Select(static match => match.Groups[1].Value));
    }

    private static string ReadText(string path) => File.ReadAllText(Repository.PathOf(path));

    [GeneratedRegex("^ *```", RegexOptions.Multiline)]
    private static partial Regex Fence();

    [GeneratedRegex(@"(?:`|\]\()((?:src|tests|docs|samples|benchmarks|data)/[A-Za-z0-9_./-]+)(?:`|\))")]
    private static partial Regex NamedFile();

    [GeneratedRegex(@"\]\((?<file>[^)#\s:]*)(?:#(?<heading>[^)\s]+))?\)")]
    private static partial Regex Link();

    [GeneratedRegex("^#+ (.+)$", RegexOptions.Multiline)]
    private static partial Regex Heading();

    [GeneratedRegex(@"[^\w\- ]")]
    private static partial Regex NoLetter();

    [GeneratedRegex(@"(?<file>docs/[a-z/-]+\.md)(?:#(?<heading>[a-z0-9-]+))?")]
    private static partial Regex NamedPage();

    [GeneratedRegex(@"[hH]ref: (\S+\.md)")]
    private static partial Regex PageInContents();

    [GeneratedRegex("^docs/(start|tasks|own-model|scale|operate|deploy|federate)/")]
    private static partial Regex Guide();

    [GeneratedRegex("`([^`]+)`")]
    private static partial Regex Code();
}
