using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein top</c>: a running job in the terminal.</summary>
internal static class TopCommand
{
    private const string Runs = "runs";
    private static readonly TimeSpan LineInterval = TimeSpan.FromSeconds(2);

    private static readonly Argument<string?> Job = new("RUN_DIR")
    {
        Description = $"Run directory, URL (s3://, az://), or the name of a run in {Runs}/ [default: the most recently updated run there]",
        Arity = ArgumentArity.ZeroOrOne,
    };

    public static Command Create() => NewCommand.Of(
        "top", "Show the live status of a job's ranks in the terminal", [Job, CheckpointPlace.Endpoint],
        static parsed => ShowAsync(parsed, Usage.Of(() => Find(parsed, parsed.GetValue(Job)))));

    private static async Task<int> ShowAsync(ParseResult parsed, string directory)
    {
        if (parsed.GetValue(CommonOptions.Json))
        {
            var all = new
            {
                RunDirectory = RunUrl.Show(Path.GetFullPath(directory)),
                State = RunState.Read(directory),
                Ranks = RankState.ReadAll(directory),
            };
            return parsed.Print(all);
        }

        using var interruption = new Interruption();
        RunState state = RunState.Read(directory);
        await using (LiveView? view = state.Phase == RunPhase.Running ? LiveView.TryStart(directory) : null)
        {
            while (state.Phase == RunPhase.Running)
            {
                if (view is null) Console.WriteLine(RunTable.Line(state));
                await Task.Delay(LineInterval, interruption.Token);
                state = RunState.Read(directory);
            }
        }

        RunTable.Write(Console.Out, state, RankState.ReadAll(directory));
        return 0;
    }

    private static string Find(ParseResult parsed, string? job)
    {
        if (job is not null && Directory.Exists(Path.Combine(Runs, job))) return Path.Combine(Runs, job);
        if (job is not null) return RunArgument.Open(parsed, job, follows: true);
        string[] all = Directory.Exists(Runs) ? [.. Directory.EnumerateDirectories(Runs).Where(RunState.IsRun)] : [];
        return all.MaxBy(static run => RunState.Read(run).Changed)
            ?? throw new UsageException($"no run found in {Runs}: pass a run directory");
    }
}
