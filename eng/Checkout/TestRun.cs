using System.Collections.Concurrent;
using System.Diagnostics;

namespace Skein.Checkout;

/// <summary>Builds and runs the tests, and ends with "N passed, N failed, N skipped". CONTRIBUTING.md explains the tiers.</summary>
/// <param name="tier"><c>quick</c>, <c>all</c>, <c>rest</c> (all but the quick ones) or <c>gpu</c>.</param>
/// <param name="options">Further arguments for xUnit.</param>
internal sealed class TestRun(string tier, List<string> options)
{
    private const string EndToEnd = "Skein.EndToEnd", Training = "Skein.Training.Tests";
    private const string Collectives = "Skein.Collectives.Tests", Timing = "Skein.Timing.Tests";

    // Not a project, but the end-to-end tests that run the Windows build.
    private const string Wine = "Wine";

    private const string Usage = """
        Usage: ./test [all [--skip-quick] | gpu] [--no-build] [XUNIT OPTIONS]

          ./test                    The quick tier, which needs only the .NET SDK
          ./test all                Every test on the CPU; those that need a service are skipped where it is not installed
          ./test all --skip-quick   The tests of ./test all that ./test does not run
          ./test gpu                The accelerator tests: on simulated GPUs, or on real ones if SKEIN_LIBTORCH names a CUDA build

        --no-build uses the last build. Other arguments go to xUnit: ./test all --filter-class '*.CheckpointTests'
        """;

    // The tests start about a thousand short processes. Many ranks are threads of one process, where a team of OpenMP threads for each
    // would mostly wait for cores. The other settings save a quarter of the work: no profiling, later recompilation, no double mapping of
    // code, large pages and no spinning. Timing tests keep the defaults that they measure.
    private static readonly string[] Economies =
    [
        "OMP_NUM_THREADS=1", "DOTNET_TieredPGO=0", "DOTNET_EnableWriteXorExecute=0", "GLIBC_TUNABLES=glibc.malloc.hugetlb=1",
        "DOTNET_ThreadPool_UnfairSemaphoreSpinLimit=0", "DOTNET_TC_CallCountThreshold=1000",
    ];

    private readonly string results = tier == "gpu" ? "artifacts/test-results/gpu" : "artifacts/test-results";
    private readonly ConcurrentDictionary<string, TestCounts> counts = [];

    public static int Run(string[] arguments)
    {
        (string tier, bool builds, List<string> options) = ("quick", true, []);
        foreach (string argument in arguments)
        {
            switch (argument)
            {
                case "-h" or "--help":
                    Console.WriteLine(Usage);
                    return 0;
                case "all" or "gpu": tier = argument; break;
                case "published": (tier, options) = ("all", [.. options, "--filter-trait", "Tries=Published"]); break;
                case "--skip-quick": tier = "rest"; break;
                case "--no-build": builds = false; break;
                case "--no-ansi": break;
                default: options.Add(argument); break;
            }
        }

        Environment.CurrentDirectory = Repository.Root;
        Environment.SetEnvironmentVariable("SKEIN_TEST_TIER", tier);
        Environment.SetEnvironmentVariable("TESTINGPLATFORM_TELEMETRY_OPTOUT", "1");
        Environment.SetEnvironmentVariable("AWS_EC2_METADATA_DISABLED", "true");
        Environment.SetEnvironmentVariable("ORT_DISABLE_TELEMETRY", "1");
        // Precompiling pays off only for the many processes of the other tiers.
        if (builds && tier != "quick") Environment.SetEnvironmentVariable("PRECOMPILE_TESTS", "true");
        if (builds && QuickDotnet.Command("build", "-p:SkipsNet8=true").Run() is not 0 and var code) return code;
        return new TestRun(tier, options).RunProjects();
    }

    private int RunProjects()
    {
        if (tier == "gpu") TestGpus.Prepare();
        else if (!OperatingSystem.IsLinux()) Console.WriteLine("Running the tests marked Platform=Any; the others need Linux.");
        if (Directory.Exists(results)) Directory.Delete(results, recursive: true);
        Directory.CreateDirectory(results);

        // Alone: ranks that spin while they wait for each other, and tests that compare with the clock.
        string[] alone = tier == "gpu" ? [] : [Collectives, Timing];
        // On a busy machine, Wine sometimes breaks a thread that .NET suspends.
        if (tier is "all" or "rest" && OperatingSystem.IsLinux()) alone = [.. alone, Wine];
        string[] others = tier == "gpu" ? [] : [.. new DirectoryInfo("tests").GetDirectories("*.Tests").Select(static f => f.Name)];
        // Three projects at a time, since each waits often; the two longest first.
        Parallel.ForEach(
            Partitioner.Create(((string[])[EndToEnd, Training, .. others.Order()]).Except(alone), EnumerablePartitionerOptions.NoBuffering),
            new ParallelOptions { MaxDegreeOfParallelism = 3 }, RunProject);
        foreach (string project in alone) RunProject(project);

        string[] failed = [.. counts.Keys.Where(project => counts[project].Failed > 0).Order()];
        if (failed.Length > 0) Console.WriteLine($"Failed: {string.Join(' ', failed)}. The logs are in {results}.");
        TestCounts total = counts.Values.Aggregate(static (a, b) => a + b);
        Console.WriteLine(total);
        return total is { Failed: 0, Passed: > 0 } ? 0 : 1;
    }

    /// <summary>Runs one project's tests of the tier, and prints its failures and a summary.</summary>
    private void RunProject(string project)
    {
        var clock = Stopwatch.StartNew();
        string assembly = project == Wine ? EndToEnd : project;
        // Exit code 8 means that the filters left this project no test.
        string[] arguments =
        [
            $"artifacts/bin/{assembly}/release/{assembly}.dll", "--no-ansi", "--progress", "off", "--ignore-exit-code", "8",
            "--results-directory", results, "--report-xunit-xml", "--report-xunit-xml-filename", $"{project}.xml",
            .. Filters(project), .. options,
        ];
        var command = new Command("dotnet", arguments) { Variables = project == Timing ? [] : Economies, Limit = TimeSpan.FromMinutes(70) };
        (int code, string[] output) = command.Capture(Path.Combine(results, $"{project}.log"));
        TestCounts found = TestCounts.Read(output);
        List<string> report = code == 0 ? [] : [.. output];
        // A test process that crashed has not counted its failure.
        if (code != 0 && found.Failed == 0)
        {
            found = found with { Failed = 1 };
            report.Add($"failed {project}: exit code {code}");
        }

        counts[project] = found;
        report.Add($"{project}: {found} in {clock.Elapsed.TotalSeconds:0} s, exit code {code}");
        Console.WriteLine(string.Join(Environment.NewLine, report));
    }

    private IEnumerable<string> Filters(string project)
    {
        const string With = "--filter-trait", Without = "--filter-not-trait";
        // End-to-end tests are slow unless marked Quick; the others are quick unless marked Full.
        string[] filters = (tier, project) switch
        {
            ("gpu", _) => [With, "Device=Gpu"],
            _ when !OperatingSystem.IsLinux() => [With, "Platform=Any"],
            ("quick", EndToEnd) => [With, "Tier=Quick"],
            ("rest", EndToEnd) => [Without, "Tier=Quick", Without, "Device=Gpu", Without, "Platform=Wine"],
            (_, EndToEnd) => [Without, "Device=Gpu", Without, "Platform=Wine"],
            (_, Wine) => [With, "Platform=Wine"],
            ("quick", _) => [Without, "Tier=Full"],
            ("rest", _) => [With, "Tier=Full"],
            _ => [],
        };
        IEnumerable<string> quarantined = File.ReadLines("tests/quarantine.txt").Select(static line => line.Trim().Split(' ', '\t')[0])
            .Where(static method => method is not ("" or ['#', ..]));
        return filters.Concat(quarantined.SelectMany(static method => (string[])["--filter-not-method", method]));
    }
}
