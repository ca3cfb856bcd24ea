namespace Skein.Checkout;

/// <summary>Divides the tests into the parts that docs/contributing/testing.md describes.</summary>
internal static class TestParts
{
    public const string Quick = "quick", All = "all", Gpu = "gpu";
    public const string EndToEnd = "Skein.EndToEnd", Timing = "Skein.Timing.Tests";

    private const string TrainingTests = "Skein.Training.Tests", Cli = "Skein.Cli.Tests", Collectives = "Skein.Collectives.Tests";
    private const string Workloads = "Skein.Workloads.Tests", Federated = "Skein.Federated.Tests", Export = "Skein.Export.Tests";
    private const string With = "--filter-trait", Without = "--filter-not-trait";
    private const string OnGpu = "Device=Gpu", OnlyOnGpu = "Needs=Gpu", OnWine = "Platform=Wine", Slow = "Tier=Full";
    private const string Training = "training", Tasks = "tasks", Faults = "faults", Clusters = "clusters", Packages = "packages";
    private const string Platforms = "platforms", Wine = "wine";

    // An end-to-end test belongs to the first row that matches it, or else to Training. So it is in exactly one part.
    private static readonly (string Part, string Kind, string Value)[] EndToEndRows =
    [
        (Gpu, "trait", OnGpu),
        (Wine, "trait", OnWine),
        (Quick, "trait", "Tier=Quick"),
        (Packages, "namespace", "Skein.EndToEnd.Packages"),
        (Platforms, "namespace", "Skein.EndToEnd.Platforms"),
        (Tasks, "trait", "Part=tasks"),
        (Faults, "trait", "Part=faults"),
        (Clusters, "trait", "Part=clusters"),
    ];

    /// <summary>The parts, which together hold every test.</summary>
    public static string[] Names { get; } = [Quick, Training, Tasks, Faults, Clusters, Packages, Platforms, Gpu];

    /// <summary>The traits of the tests that cannot run on this system.</summary>
    public static string[] ForeignTraits { get; } =
        OperatingSystem.IsLinux() ? [] : ["Platform=Linux", OperatingSystem.IsWindows() ? "Platform=Unix" : "Platform=x64"];

    /// <summary>The projects that have tests.</summary>
    public static IEnumerable<string> AllProjects => Projects.Prepend(EndToEnd);

    // The longest first, so that the short ones fill the gaps at the end.
    private static IEnumerable<string> Projects =>
        ((string[])[Cli, TrainingTests, Workloads, Federated, Export])
        .Union(new DirectoryInfo(Repository.PathOf("tests")).GetDirectories("*.Tests").Select(static folder => folder.Name).Order());

    /// <summary>Returns the suites of some parts or of <see cref="All"/>, in the order in which they start.</summary>
    /// <param name="parts">Their names.</param>
    /// <param name="isSmoke">Whether only a few tests are repeated on other instruction sets, under Wine and on GPUs.</param>
    public static TestSuite[] Plan(IReadOnlyCollection<string> parts, bool isSmoke)
    {
        if (!Names.All(parts.Contains)) return [.. parts.SelectMany(part => InPart(part, SuitesOf(part, isSmoke)))];

        // In one process, a project's tests share compiled code, and the end-to-end classes a queue, warm workers and reference runs.
        return
        [
            .. InPart(All, SuitesOf(All, isSmoke)), .. InPart(Gpu, GpuSuites(isSmoke)),
            .. InPart(Platforms, InstructionSets.Suites(isSmoke)), .. InPart(Platforms, NewestLibTorch.Suites(isSmoke)),
        ];
    }

    /// <summary>Whether it is one of the end-to-end suites on the CPU, of which one at a time keeps the machine busy.</summary>
    public static bool TakesTurns(TestSuite suite) => suite is { Project: EndToEnd, RunsAlone: false, Part: not Gpu };

    private static IEnumerable<TestSuite> InPart(string part, IEnumerable<TestSuite> suites) =>
        suites.Select(suite => suite with { Part = part });

    private static TestSuite[] SuitesOf(string part, bool isSmoke) => part switch
    {
        Gpu => GpuSuites(isSmoke),
        All => [WholeEndToEndSuite(), .. Projects.SelectMany(WholeSuites), WineSuite(isSmoke)],
        Quick => [EndToEndSuite(Quick), .. Projects.Except([Timing]).Select(static project => Suite(project, Without, Slow))],
        Platforms => [EndToEndSuite(Platforms), .. InstructionSets.Suites(isSmoke), .. NewestLibTorch.Suites(isSmoke), WineSuite(isSmoke)],
        _ => [EndToEndSuite(part), .. Projects.Where(project => PartOf(project) == part).Select(static name => Suite(name, With, Slow))],
    };

    /// <summary>Returns the part that has the tests of an in-process project that are not quick.</summary>
    private static string PartOf(string project) => project switch
    {
        Cli or "Skein.Data.Tests" or Export or Workloads => Tasks,
        Collectives or Timing or "Skein.ParameterServer.Tests" => Faults,
        Federated => Clusters,
        _ => Training,
    };

    // Alone: ranks that spin while they wait for each other, and tests that compare with the clock.
    private static TestSuite Suite(string project, params string[] filters) =>
        new(project, [.. filters, Without, OnlyOnGpu]) { RunsAlone = project is Collectives or Timing };

    // The command's tests run one at a time. In a single process, they would outlast all other suites and leave a core idle.
    private static TestSuite[] WholeSuites(string project) =>
        project == Cli ? [CliSuite('A', 'F'), CliSuite('G', 'Z')] : [Suite(project)];

    // It excludes the other initials, because a second --filter-class would widen the user's.
    private static TestSuite CliSuite(char first, char last)
    {
        List<string> filters = [];
        for (char initial = 'A'; initial <= 'Z'; initial++)
        {
            if (initial < first || initial > last) filters.AddRange("--filter-not-class", $"{Cli}.{initial}*");
        }

        return Suite(Cli, [.. filters]) with { Name = $"{Cli}.{first}-{last}" };
    }

    private static TestSuite WholeEndToEndSuite() => new(EndToEnd, Without, OnGpu, Without, OnWine);

    private static TestSuite EndToEndSuite(string part)
    {
        List<string> options = [];
        foreach ((string owner, string kind, string value) in EndToEndRows)
        {
            options.AddRange(owner == part ? $"--filter-{kind}" : $"--filter-not-{kind}", value);
            if (owner == part) break;
        }

        return new(EndToEnd, [.. options]);
    }

    // On a busy machine, Wine sometimes breaks a thread that .NET suspends. Its prefix has a cache folder of its own.
    private static TestSuite WineSuite(bool isSmoke) =>
        new(EndToEnd, With, isSmoke ? "Smoke=Wine" : OnWine) { Name = "Wine", RunsAlone = true, Variables = new(["XDG_CACHE_HOME="]) };

    private static TestSuite[] GpuSuites(bool isSmoke)
    {
        Lazy<string[]> devices = new(TestGpus.Prepare);
        string trait = isSmoke ? "Smoke=Gpu" : OnGpu;
        List<TestSuite> suites = [new(EndToEnd, With, trait), new(TrainingTests, With, trait)];
        if (!isSmoke) suites.AddRange(new(Cli, With, trait), new(Workloads, With, trait));
        return [.. suites.Select(suite => suite with { Variables = devices })];
    }
}
