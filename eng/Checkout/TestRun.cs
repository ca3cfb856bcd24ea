using System.Collections.Concurrent;
using System.Diagnostics;
using System.Xml.Linq;

namespace Skein.Checkout;

/// <summary>Builds and runs the tests, and ends with "N passed, N failed, N skipped".</summary>
/// <param name="parts">Arguments for <see cref="TestParts.Plan"/>.</param>
/// <param name="isSmoke">Whether to leave out most repetitions on other platforms.</param>
/// <param name="checksSkips">Whether a skipped test fails unless <see cref="AllowedSkips"/> lists it.</param>
/// <param name="options">Further arguments for xUnit.</param>
internal sealed class TestRun(List<string> parts, bool isSmoke, bool checksSkips, List<string> options)
{
    private const string AllowedSkips = "tests/allowed-skips.txt", Results = "artifacts/test-results";

    private static readonly string Usage = $"""
        Usage: ./test [PART... | all] [--smoke] [--no-build] [--check-skips] [XUNIT OPTIONS]

          ./test        The quick part, which needs only the .NET SDK
          ./test PART   One or more parts: {string.Join(", ", TestParts.Names)}
          ./test all    Every test on the CPU; those that need a service are skipped where it is not installed
          ./test gpu    The accelerator tests: on simulated GPUs, or on real ones if SKEIN_LIBTORCH names a CUDA build

        --smoke repeats only a few tests on other instruction sets, under Wine and on GPUs, and leaves out those marked as long.
        --no-build uses the last build. With --check-skips, a skipped test fails unless {AllowedSkips} lists it.
        Other arguments go to xUnit: ./test all --filter-class '*.CheckpointTests'
        A filter by class, method or namespace builds and starts only the projects that have such tests.
        """;

    // The tests start about a thousand short processes. Many ranks are threads of one process, where a team of OpenMP threads for each
    // would mostly wait for cores. The other settings save a quarter of the work: no profiling, later recompilation, no double mapping of
    // code, large pages and no spinning. Timing tests keep the defaults that they measure.
    private static readonly string[] Economies =
    [
        "OMP_NUM_THREADS=1", "DOTNET_TieredPGO=0", "DOTNET_EnableWriteXorExecute=0", "GLIBC_TUNABLES=glibc.malloc.hugetlb=1",
        "DOTNET_ThreadPool_UnfairSemaphoreSpinLimit=0", "DOTNET_TC_CallCountThreshold=1000",
    ];

    private readonly ConcurrentDictionary<string, TestCounts> counts = [];
    private readonly CostReport costs = new(hasBudgets: isSmoke && options is []);

    public static int Run(string[] arguments)
    {
        (List<string> parts, bool builds, bool checksSkips, List<string> options) = ([], true, false, []);
        bool isSmoke = false;
        foreach (string argument in arguments)
        {
            switch (argument)
            {
                case "-h" or "--help":
                    Console.WriteLine(Usage);
                    return 0;
                case TestParts.All:
                case var _ when TestParts.Names.Contains(argument):
                    parts = [.. parts.Union([argument])];
                    break;
                case "published": (parts, options) = ([TestParts.All], [.. options, "--filter-trait", "Tries=Published"]); break;
                case "--smoke": isSmoke = true; break;
                case "--no-build": builds = false; break;
                case "--check-skips": checksSkips = true; break;
                case "--no-ansi": break;
                case not ['-', ..] when options.Count == 0:
                    throw new ScriptException($"the tests have no part '{argument}': see ./test --help", ScriptException.BadUsage);
                default: options.Add(argument); break;
            }
        }

        Environment.CurrentDirectory = Repository.Root;
        Environment.SetEnvironmentVariable("TESTINGPLATFORM_TELEMETRY_OPTOUT", "1");
        Environment.SetEnvironmentVariable("AWS_EC2_METADATA_DISABLED", "true");
        Environment.SetEnvironmentVariable("ORT_DISABLE_TELEMETRY", "1");
        if (parts is []) parts = [TestParts.Quick];
        var scope = new TestScope(options);
        if (scope.IsEmpty) throw new ScriptException($"no test matches {string.Join(' ', options)}", ScriptException.BadUsage);
        if (builds)
        {
            string[] targets = scope.ListBuildTargets();
            int code = parts is [TestParts.Quick] ? TestBuild.Quick(targets) : TestBuild.Precompiled(targets);
            if (code != 0) return code;
        }

        return new TestRun(parts, isSmoke, checksSkips, options).RunSuites(scope);
    }

    /// <summary>Reads the full names of test methods from a list that gives a reason after each.</summary>
    private static string[] ReadMethods(string path) =>
    [
        .. File.ReadLines(path).Select(static line => line.Trim()).Where(static line => line is not ("" or ['#', ..]))
            .Select(line => line.Split(' ', '\t') is [var method, _, ..]
                ? method
                : throw new ScriptException($"{path} gives no reason for {line}: add it after the name")),
    ];

    private int RunSuites(TestScope scope)
    {
        foreach (string trait in TestParts.ForeignTraits)
        {
            Console.WriteLine($"The tests marked {trait} do not run on this system.");
            options.AddRange("--filter-not-trait", trait);
        }

        if (isSmoke) options.AddRange("--filter-not-trait", "Duration=Long");
        TestSuite[] suites = [.. TestParts.Plan(parts, isSmoke).Where(scope.Contains)];
        Directory.CreateDirectory(Results);
        foreach (string results in suites.Select(static suite => $"{Results}/{suite.Part}").Distinct())
        {
            if (Directory.Exists(results)) Directory.Delete(results, recursive: true);
            Directory.CreateDirectory(results);
        }

        foreach (string method in ReadMethods("tests/quarantine.txt")) options.AddRange("--filter-not-method", method);

        // Three at a time, since each waits often.
        var lanes = suites.Where(static suite => !suite.RunsAlone).GroupBy(static suite => TestParts.TakesTurns(suite) ? null : suite);
        Parallel.ForEach(
            Partitioner.Create(lanes, EnumerablePartitionerOptions.NoBuffering), new ParallelOptions { MaxDegreeOfParallelism = 3 },
            lane => Array.ForEach([.. lane], RunAndReport));
        foreach (TestSuite suite in suites.Where(static suite => suite.RunsAlone)) RunAndReport(suite);

        File.WriteAllLines($"{Results}/costs.txt", costs.Describe());
        string[] failed = [.. counts.Keys.Where(name => counts[name].Failed > 0).Order()];
        if (failed.Length > 0) Console.WriteLine($"Failed: {string.Join(' ', failed)}. The logs are in {Results}.");
        TestCounts total = counts.Values.Aggregate(default(TestCounts), static (a, b) => a + b);
        Console.WriteLine(total);
        return total is { Failed: 0, Passed: > 0 } ? 0 : 1;
    }

    private void RunAndReport(TestSuite suite)
    {
        string name = $"{suite.Part}/{suite.Name}";
        var clock = Stopwatch.StartNew();
        using var cost = new SuiteCost();
        List<string> report = [];
        // Each suite starts with an empty cache and no submitted jobs, so it shares neither with the user or another suite.
        DirectoryInfo home = Directory.CreateTempSubdirectory("skein-tests-");
        try
        {
            counts[name] = RunSuite(suite, home, cost, report);
        }
        catch (ScriptException error)
        {
            counts[name] = new(0, 1, 0);
            report.Add($"failed {name}: {error.Message}");
        }

        home.Delete(recursive: true);
        report.Add($"{name}: {counts[name]} in {clock.Elapsed.TotalSeconds:0} s{cost.Describe()}");
        Console.WriteLine(string.Join(Environment.NewLine, report));
    }

    /// <summary>Runs a suite, and adds its failures to <paramref name="report"/>.</summary>
    private TestCounts RunSuite(TestSuite suite, DirectoryInfo home, SuiteCost cost, List<string> report)
    {
        string results = $"{Results}/{suite.Part}";
        // Exit code 8 means that the filters left this project no test.
        string[] arguments =
        [
            $"artifacts/bin/{suite.Project}/release/{suite.Project}.dll", "--no-ansi", "--progress", "off", "--ignore-exit-code", "8",
            "--results-directory", results, "--report-xunit-xml", "--report-xunit-xml-filename", $"{suite.Name}.xml",
            .. suite.Options, .. options,
        ];
        string[] folders =
            [$"XDG_CACHE_HOME={home.CreateSubdirectory("cache").FullName}", $"XDG_STATE_HOME={home.CreateSubdirectory("state").FullName}"];
        var command = new Command("dotnet", arguments)
        {
            Variables = [.. folders, .. suite.Project == TestParts.Timing ? [] : Economies, .. suite.Variables.Value],
            Limit = TimeSpan.FromMinutes(parts is [not TestParts.All] ? 30 : 70),
        };
        (int code, string[] output) = cost.Measure(command).Capture(Path.Combine(results, $"{suite.Name}.log"));
        TestCounts found = TestCounts.Read(output);
        if (code != 0) report.AddRange(output);
        // A test process that crashed has not counted its failure.
        if (code != 0 && found.Failed == 0) throw new ScriptException($"exit code {code}");
        XDocument tests = XDocument.Load(Path.Combine(results, $"{suite.Name}.xml"));
        if (cost.ReadSeconds() is { } seconds)
        {
            Dictionary<string, double> methodSeconds = cost.Tests.Finish(tests);
            File.WriteAllLines(Path.Combine(results, $"{suite.Name}.cpu.txt"), CostReport.Rank(methodSeconds));
            costs.Add($"{suite.Part}/{suite.Name}", seconds, methodSeconds);
        }

        if (!checksSkips || found.Skipped == 0) return found;

        string[] allowed = ReadMethods(AllowedSkips);
        string[] unexpected =
        [
            .. from test in tests.Descendants("test")
               let method = $"{test.Attribute("type")?.Value}.{test.Attribute("method")?.Value}"
               where test.Attribute("result")?.Value is "Skip" or "NotRun" && !allowed.Contains(method)
               select $"failed {method}: it was skipped ({test.Element("reason")?.Value}), and {AllowedSkips} does not list it",
        ];
        report.AddRange(unexpected);
        return found + new TestCounts(0, unexpected.Length, -unexpected.Length);
    }
}
