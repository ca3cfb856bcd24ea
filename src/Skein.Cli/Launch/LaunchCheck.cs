using System.CommandLine;
using Skein.Cli.Servers;
using Skein.Hosting.Clusters;
using Skein.Hosting.Launching;
using Skein.Training;
using Skein.Training.CustomLoops.Check;

namespace Skein.Cli.Launch;

/// <summary>The <c>--check</c> of <c>skein launch</c>: reads its options, and prints the result of <see cref="LoopCheckRuns"/>.</summary>
internal static class LaunchCheck
{
    // A run of the check is short, and private. These options belong to a long job.
    private static readonly string[] Unused =
    [
        CommonOptions.RunDirectory.Name, .. LaunchCheckpointSyntax.All.Select(static option => option.Name), "--elastic", "--preemptible",
        "--tolerate-losses", "--restarts", "--wait-for-nodes", "--grace", "--trace", "--hang-after", "--on-hang", "--show", "--precision",
    ];

    public static Option<bool> Option { get; } = NewOption.Flag(
        "--check",
        "Instead of training, compare a few steps of the program's DistributedLoop alone, on N ranks and resumed; exit with 3 if they "
        + "differ, and with 1 if that cannot be judged");

    public static async Task<int> RunAsync(
        ParseResult parsed, LaunchOptions options, CompiledProgram? program, CancellationToken cancellationToken)
    {
        string[] unused = [.. Unused.Where(name => parsed.GetResult(name) is System.CommandLine.Parsing.OptionResult { Implicit: false })];
        if (unused.Length > 0) Messages.Inform($"note: {Option.Name} runs without {string.Join(", ", unused)}");
        Messages.Inform("note: the check runs the program's first training loop in a private folder, in float32, and without dropout, "
            + "loop.Save or the code under if (loop.IsMain)");
        Messages.Inform("note: the reference is this program on one rank, not your original: if that counts its epochs or steps from 1, "
            + "add 1 to those of the loop, which count from 0");

        using var launcher = new LaunchCheckLauncher(options, program, cancellationToken);
        // Nothing would stop a program without a loop before it has trained to its end.
        LoopCheckResult result = program is not null && program.IdentifyLoopBuild() is null
            ? LoopCheckRuns.CannotJudge(CheckedProcess.NoLoop)
            : await new LoopCheckRuns(options.ProcessesPerNode, launcher.StartAsync).RunAsync();

        // A warning may be about a mistake that all runs share.
        if (result.Verdict == LoopCheckResult.Agree && launcher.WarningCount > 0)
        {
            string warnings = Plural.Count(launcher.WarningCount, "warning");
            result = result with { Message = $"{result.Message.TrimEnd('.')}; but the program may still be wrong: see {warnings} above." };
        }

        string[] lines = Explain(result);
        if (parsed.GetValue(CommonOptions.Json)) Array.ForEach(lines, Messages.Inform);
        parsed.Print(result, lines);
        return result.Verdict switch
        {
            LoopCheckResult.Agree => ExitCodes.Done,
            LoopCheckResult.Differ => CommandLine.Found,
            _ => ExitCodes.Failed,
        };
    }

    /// <exception cref="UsageException">An option cannot be combined with the check.</exception>
    public static void RefuseConflicts(ParseResult parsed, LaunchOptions options)
    {
        if (parsed.GetValue(AutomaticCheck.Skip)) throw Conflict(AutomaticCheck.Skip.Name);
        if (options.Nodes > 1) throw new UsageException($"{Option.Name} runs on one node: remove --nodes, and pass -n 3");
        if (options.Servers is not null) throw Conflict(ServerSyntax.ServersName);
        if (options.Faults is not null) throw Conflict("--chaos");
        if (!NodeCommand.RunsTraining([options.Program, .. options.Arguments])) return;
        throw new UsageException($"{Option.Name} applies only to a {nameof(DistributedLoop)}, not to skein train: remove it");

        static UsageException Conflict(string name) => new($"{name} cannot be combined with {Option.Name}: remove one of the two");
    }

    /// <summary>Returns a result's message, and then its causes, each with the line to write.</summary>
    public static string[] Explain(LoopCheckResult result)
    {
        if (result.Causes is []) return [result.Message];
        if (result.Causes is [var only]) return [$"{result.Message} {only.Cause}", $"    {only.Code}"];
        string heading = result switch
        {
            { Differs: null } => "What to do:",
            { Differs: "ranks", Step: not null } => "The usual causes, most often a loss that is no plain mean:",
            _ => "The usual causes:",
        };
        IEnumerable<string> causes = result.Causes.SelectMany(static cause => (string[])[$"- {cause.Cause}", $"    {cause.Code}"]);
        return [$"{result.Message} {heading}", .. causes];
    }
}
