using System.Text.RegularExpressions;

namespace Skein.Checkout;

/// <summary>Finds the test projects that xUnit's name filters can select, so that the others are neither built nor started.</summary>
/// <remarks>
/// A project is in scope if its sources contain every word of a filter's pattern. That may include a project in vain, which costs only
/// time, but it never leaves out a matching test.
/// </remarks>
internal sealed class TestScope
{
    private static readonly string[] NameFilters = ["--filter-class", "--filter-method", "--filter-namespace"];

    // These end-to-end tests pack or start projects that their own project does not reference.
    private static readonly string[] FoldersThatNeedSolution = [$"{TestParts.EndToEnd}/Packages", $"{TestParts.EndToEnd}/Platforms"];

    // A test must match one pattern of each kind of filter.
    private readonly Dictionary<string, List<string>> patternsByFilter = [];
    private readonly string[] projects;

    /// <param name="options">The arguments for xUnit.</param>
    public TestScope(IEnumerable<string> options)
    {
        string filter = "";
        foreach (string option in options)
        {
            if (option.StartsWith("--", StringComparison.Ordinal)) filter = option;
            else if (NameFilters.Contains(filter)) AddPattern(filter, option);
        }

        projects = [.. TestParts.AllProjects.Where(MayMatch)];
    }

    /// <summary>Whether no project can have a matching test.</summary>
    public bool IsEmpty => projects is [];

    public bool Contains(TestSuite suite) => projects.Contains(suite.Project);

    /// <summary>Returns the solution, or else the folders of the test projects that must be built.</summary>
    public string[] ListBuildTargets()
    {
        bool needsSolution = projects.Length > 2 || FoldersThatNeedSolution.Any(MayMatch);
        return needsSolution ? [TestBuild.Solution] : [.. projects.Select(static project => $"tests/{project}")];
    }

    private void AddPattern(string filter, string pattern)
    {
        patternsByFilter.TryAdd(filter, []);
        patternsByFilter[filter].Add(pattern);
    }

    private bool MayMatch(string folder)
    {
        if (patternsByFilter.Count == 0) return true;
        IEnumerable<string> files = Directory.EnumerateFiles(Repository.PathOf($"tests/{folder}"), "*.cs", SearchOption.AllDirectories);
        // Some tests are in files that every project compiles.
        IEnumerable<string> shared = Directory.EnumerateFiles(Repository.PathOf("tests"), "*.cs");
        string sources = string.Join('\n', files.Concat(shared).Select(File.ReadAllText));
        return patternsByFilter.Values.All(patterns => patterns.Exists(pattern => ContainsWords(sources, pattern)));
    }

    // xUnit ignores case. A word that follows a dot must start a name, so that *.CodecTests does not select ImageCodecTests.
    private static bool ContainsWords(string sources, string pattern) => Regex.Matches(pattern, @"(\*)?(\w+)").All(match =>
    {
        string start = match.Groups[1].Success ? "" : @"\b";
        return Regex.IsMatch(sources, start + match.Groups[2].Value, RegexOptions.IgnoreCase);
    });
}
