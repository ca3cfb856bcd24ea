using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>The generated pages of the manual are up to date. With <c>UPDATE_REFERENCE=1</c>, these tests rewrite them instead.</summary>
public sealed partial class ReferenceTests
{
    private const string Folder = "docs/reference";

    private static bool Updates => Environment.GetEnvironmentVariable(MarkdownPage.UpdateVariable) == "1";

    [Fact]
    public void The_pages_of_the_commands_are_current()
    {
        Dictionary<string, string> pages = new CommandPages(InProcess.Root).WriteAll();

        Assert.All(pages, static page => CheckOrUpdate(page.Key, page.Value));
        foreach (string file in Directory.GetFiles(Repository.PathOf($"{Folder}/commands"), "*.md"))
        {
            Assert.True(pages.ContainsKey($"commands/{Path.GetFileName(file)}"), $"{file} describes no command: delete it");
        }
    }

    [Fact]
    public void The_page_of_the_notices_is_current() => CheckOrUpdate("notices.md", NoticePage.Write());

    [Fact]
    public void The_page_of_the_JSON_results_is_current() => CheckOrUpdate("json.md", JsonPage.Write());

    [Fact]
    public void The_page_of_the_environment_variables_is_current() => CheckOrUpdate("environment.md", EnvironmentPage.Write());

    [Fact]
    [Trait("Tier", "Full")]
    public void The_page_of_the_default_recipes_is_current()
    {
        DirectoryInfo data = Directory.CreateTempSubdirectory("skein-recipes-");
        try
        {
            CheckOrUpdate("recipe-defaults.md", RecipePage.Write(PlanGrid.List(data.FullName)));
        }
        finally
        {
            data.Delete(recursive: true);
        }
    }

    [Fact]
    public void Every_environment_variable_that_the_sources_name_is_listed_once_and_no_other()
    {
        IEnumerable<string> named =
            from file in Directory.GetFiles(Repository.PathOf("src"), "*.cs", SearchOption.AllDirectories)
            from match in Variable().Matches(File.ReadAllText(file))
            select match.Groups[1].Value;

        Assert.Equal(named.Distinct().Order(StringComparer.Ordinal), EnvironmentPage.Names.Order(StringComparer.Ordinal));
    }

    private static void CheckOrUpdate(string page, string expected)
    {
        string file = Repository.PathOf($"{Folder}/{page}");
        if (Updates) File.WriteAllText(file, expected);

        string stored = File.Exists(file) ? File.ReadAllText(file).ReplaceLineEndings("\n") : "";
        if (stored == expected) return;
        int same = stored.AsSpan().CommonPrefixLength(expected);
        int line = 1 + stored.AsSpan(0, same).Count('\n');
        Assert.Fail($"{Folder}/{page} differs from the code in line {line}. It is generated: run {MarkdownPage.UpdateCommand}");
    }

    [GeneratedRegex(
        "\"((?:SKEIN|OMPI|PMI|MPI|SLURM|MASTER|LOCAL|OMP|MALLOC|XDG|PET|FOR|HOMEBREW)_[A-Z0-9_]+"
        + "|RANK|WORLD_SIZE|JOB_COMPLETION_INDEX|KUBECONFIG)\"")]
    private static partial Regex Variable();
}
