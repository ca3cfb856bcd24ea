using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>
/// The documents' commands work as written. They print the output that their pages show, and the notices that those expect, each once.
/// Of the blocks that are marked as examples, only some commands run here; Skein.Cli.Tests parses them all.
/// </summary>
[Trait("Tries", "Published")]
[Trait("Part", "tasks")]
[Trait("Platform", "Linux")]
public sealed partial class DocumentedCommandTests : IDisposable
{
    // These depend on the machine's speed, memory, load or rounding, so no page lists them.
    private static readonly string[] MachineNotices =
        ["time-limit", "low-memory", "no-progress", "model-choice", "checkpoint", "worker-lost", "communication-bound"];

    // What a newcomer runs first. The other pages' commands are long, and shorter jobs of their kinds have tests of their own.
    private static readonly string[] FirstPages = ["README.md", "docs/start/", "docs/tasks/tables.md", "docs/deploy/export.md"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-documented-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    /// <summary>The place, commands, expected notices and shown output of each block, together with the blocks that continue it.</summary>
    public static TheoryData<string, string, string[], string[]> Scripts
    {
        get
        {
            var scripts = new List<List<CodeBlock>>();
            foreach (CodeBlock block in Document.BlocksOf("sh").Where(static block => !block.IsExample))
            {
                if (block.Continues) scripts[^1].Add(block);
                else scripts.Add([block]);
            }

            var rows = new TheoryData<string, string, string[], string[]>();
            foreach (List<CodeBlock> blocks in scripts)
            {
                string script = string.Concat(blocks.Select(static block => block.Code));
                string place = blocks[0].Place;
                string[] notices = [.. blocks.SelectMany(static block => block.Notices)];
                TheoryDataRow<string, string, string[], string[]> row = new(place, script, notices, ShownOutput.ListLines(blocks));
                bool isLong = !FirstPages.Any(page => place.StartsWith(page, StringComparison.Ordinal));
                rows.Add(isLong ? row.WithTrait("Duration", "Long") : row);
            }

            return rows;
        }
    }

    /// <summary>The examples that would train on built-in data for minutes, with one step or round in place of all.</summary>
    public static TheoryData<string, string, string[]> LongTrainings
    {
        get
        {
            var rows = new TheoryData<string, string, string[]>();
            foreach (CodeBlock block in Document.BlocksOf("sh").Where(static block => block.IsExample))
            {
                string[] commands = [.. SplitCommands(block).Select(Shorten).OfType<string>()];
                if (commands.Length > 0) rows.Add(block.Place, string.Join('\n', commands), [.. block.Notices]);
            }

            return rows;
        }
    }

    [Theory]
    [Trait("Duration", "Long")]
    [MemberData(nameof(LongTrainings))]
    public Task Trainings_that_a_document_shows_begin_and_end_well(string place, string script, string[] notices) =>
        CheckAsync(place, script, notices, shown: []);

    [Theory]
    [MemberData(nameof(Scripts))]
    public Task Commands_that_a_document_shows_do_their_work(string place, string script, string[] notices, string[] shown) =>
        CheckAsync(place, script, notices, shown);

    private static bool DependsOnMachine(Notice notice, string command, string script)
    {
        bool comparesLatencies = command.StartsWith("export", StringComparison.Ordinal) && notice.Level == NoticeLevel.Note;
        // The time limit decides which of the candidate models are trained, and for how long.
        bool followsFromTimeLimit = script.Contains("--time-limit", StringComparison.Ordinal)
            && notice.Code is "score-caveat" or "worse-than-initial";
        return comparesLatencies || followsFromTimeLimit || MachineNotices.Contains(notice.Code);
    }

    private static IEnumerable<string> SplitCommands(CodeBlock block) =>
        block.Code.Replace("\\\n", "", StringComparison.Ordinal).Split('\n').Select(static line => line.Split(" #")[0].Trim());

    /// <returns>Null for a command that does not train, or cannot be made short.</returns>
    private static string? Shorten(string command)
    {
        // The largest model takes minutes for a step and the evaluation after it. A URL names a server that is not the test's own.
        bool needsMore = Array.Exists(["gpt-small", "--device cuda", "--chaos", "://"], command.Contains);
        if (needsMore || !BuiltInTraining().IsMatch(command)) return null;
        // The evaluation on the built-in text would take most of a minute.
        command = command.Replace("train language-model ", "train language-model --text README.md ", StringComparison.Ordinal);
        if (!command.Contains("federated simulate", StringComparison.Ordinal))
        {
            return $"{Regex.Replace(command, " --max-steps [0-9]+", "")} --max-steps 1";
        }

        string shorter = Regex.Replace(command, @"--rounds \d+", "--rounds 1");
        return Regex.Replace(shorter, @"--fraction [\d.]+", "--fraction 0.05");
    }

    private async Task CheckAsync(string place, string script, string[] expected, string[] shown)
    {
        string logs = Directory.CreateDirectory(Path.Combine(directory, ".logs")).FullName;
        string[] lines = await RunAsync(place, script, logs);
        ShownOutput.AssertPrinted(place, shown, lines);

        PrintedNotices notices = PrintedNotices.ReadRuns(directory);
        List<Notice> printed = [];
        foreach (DirectoryInfo log in new DirectoryInfo(logs).GetDirectories())
        {
            IEnumerable<string> output = log.GetFiles().SelectMany(static file => File.ReadLines(file.FullName));
            // An event may happen twice.
            Notice[] ofCommand = [.. notices.FindIn(output).Where(static notice => notice.Code != "runtime-event")];
            Assert.True(ofCommand.Distinct().Count() == ofCommand.Length, $"{place} prints a notice twice:\n{Describe(ofCommand)}");
            printed.AddRange(ofCommand.Where(notice => !DependsOnMachine(notice, log.Name, script)));
        }

        bool areExpected = printed.Select(static notice => notice.Code).ToHashSet().SetEquals(expected);
        Assert.True(areExpected, $"{place} expects <!-- notices: {string.Join(", ", expected)} -->, but prints:\n{Describe(printed)}");

        static string Describe(IEnumerable<Notice> all) => string.Join('\n', all.Select(static notice => $"[{notice.Code}] {notice}"));
    }

    /// <summary>Runs a script, which must succeed, and returns its output. Each <c>skein</c> command also gets a folder of logs.</summary>
    private async Task<string[]> RunAsync(string place, string script, string logs)
    {
        // Beside a worker that has optimized its code, a new one could be diagnosed as a straggler.
        bool isWarm = StandInServer.IsSupported && !script.Contains("skein diagnose", StringComparison.Ordinal);
        string skein = isWarm ? $"'{StandInServer.Script}'" : $"dotnet '{SkeinProcess.Program}'";
        // A page names a fixed port, which may be taken on this machine.
        script = script.Replace("127.0.0.1:29500", $"127.0.0.1:{LoopbackPorts.Free()}", StringComparison.Ordinal);
        // Like a checkout that is built, and like a machine with the tool; what commands write stays in here.
        string prepared =
            $"""
            cd '{directory}'
            cat >skein <<'END'
            #!/bin/bash
            set -o pipefail
            log=$(mktemp -d '{logs}'/"$1.XXXXXX")
            ({skein} "$@" 2>&1 >&3 3>&- | tee "$log/errors" >&2) 3>&1 | tee "$log/output"
            END
            chmod +x skein
            ln -s '{Repository.PathOf("artifacts")}' '{Repository.PathOf("README.md")}' '{Repository.PathOf("data")}' .
            PATH=$PWD:$PATH

            """;
        await using var shell = SkeinProcess.StartProgram("sh", [("SKEIN_TIMEOUT_SECONDS", "60")], "-euc", prepared + script);
        // Real training, beside the other tests: only a hang should reach this limit.
        int code = await shell.ExitAsync(TimeSpan.FromMinutes(10));
        string[] lines = [.. shell.Output, .. shell.Errors];
        Assert.True(code == 0, $"{place} ended with {code}: {string.Join('\n', lines)}");
        return lines;
    }

    [GeneratedRegex(
        @"^(\./)?skein (launch -n \d --emulate.* )?(train|federated simulate --workload) (digits|fashion-mnist|lecture|language)")]
    private static partial Regex BuiltInTraining();
}
