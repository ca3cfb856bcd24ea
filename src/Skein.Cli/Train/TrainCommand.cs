using System.CommandLine;
using Skein.Cli.Launch;
using Skein.Cli.LibTorch;
using Skein.Cli.Observability;
using Skein.Cli.Train.Strategies;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Hosting;
using Skein.Hosting.Observability;
using Skein.Training;

namespace Skein.Cli.Train;

/// <summary>
/// <c>skein train</c>: joins the job when a launcher started this process; else trains here when one worker is asked
/// for, and launches this same command as the job's workers when there are several.
/// </summary>
internal static class TrainCommand
{
    private static readonly TimeSpan Grace = TimeSpan.FromSeconds(3);

    public static Command Create()
    {
        Command command = TrainSyntax.Create();
        // Before anything is started, so that what does not fit is one line and not one of each worker.
        command.SetAction(
            static parsed => (Options: TrainSyntax.Read(parsed), Parsed: parsed),
            static (asked, cancellationToken) => FederatedTraining.IsNamed(asked.Parsed.GetValue(TrainSyntax.Strategy))
                ? FederatedTraining.RunAsync(asked.Parsed)
                : RunAsync(asked.Options, cancellationToken));
        return command;
    }

    private static async Task<int> RunAsync(TrainOptions options, CancellationToken cancellationToken)
    {
        if (LauncherEnvironment.HasRank()) return await WorkAsync(options);
        CheckpointSyntax.CheckUnused(options);
        // Whoever is to be killed or stopped needs somebody to do it, and what ranks have traced somebody who puts it together.
        bool isWatched = options.Faults is not null || options.Trace is not null || options.Hangs is not null;
        if (!isWatched && options.Elastic is null && !options.Strategy.IsLaunched(options.WorldSize)) return await WorkAsync(options);

        // Before there are workers: of those only one would be heard.
        await LibTorchFetch.EnsureThereAsync();
        using (var interruption = new Interruption()) await ExternalFiles.FetchAsync(options.Workload, interruption.Token);
        return await LaunchAsync(options);
    }

    private static async Task<int> WorkAsync(TrainOptions options)
    {
        // A step that waits for a peer does not see the cancellation.
        using var interruption = new Interruption(Grace, options.Checkpoints.Grace);
        try
        {
            return await TrainWorker.RunAsync(options, interruption);
        }
        catch (TrainingCanceledException error) when (error.SavedStep is { } step)
        {
            // A launcher shows what rank 0 says.
            CommandLine.Report($"training was stopped after step {step} and a checkpoint was saved: rerun with --resume to continue");
            return CommandLine.Saved;
        }
        catch (Exception error) when (interruption.Token.IsCancellationRequested && error is SkeinException or OperationCanceledException)
        {
            // The others were interrupted as well: that they are gone is no news.
            return interruption.ExitCode;
        }
        catch (OperationCanceledException) when (LauncherEnvironment.HasRank())
        {
            // Another rank was told to stop, and all did. It ends first, so that the launcher names it, and ends this one.
            await Task.Delay(Grace);
            return CommandLine.Interrupted;
        }
    }

    private static async Task<int> LaunchAsync(TrainOptions options)
    {
        (string program, string[] arguments) = ThisCommand.Read();
        string directory = options.RunDirectory ?? RunDirectory.NewPath(options.Workload.Name);
        await using LiveView? view = options.Json || options.Verbose ? null : LiveView.TryStart(directory);
        LaunchOptions launch = options.Strategy.Launch(new LaunchOptions
        {
            Program = program,
            Arguments = arguments,
            ProcessesPerNode = options.WorldSize,
            RunDirectory = directory,
            Output = LaunchOutput.RankZero,
            Grace = options.Checkpoints.Grace,
            Faults = options.Faults,
            Trace = options.Trace,
            Hangs = options.Hangs,
            Elastic = options.Elastic,
            Restarts = options.Elastic is null ? 0 : ElasticSyntax.UsualRestarts,
            Show = view is null ? null : line => { if (!TrainProgress.IsLine(line)) view.Write(line); },
            LossSurvived = view is null ? CommandLine.Report : message => view.Write($"{CommandLine.Prefix}{message}"),
            Logger = LauncherEnvironment.CreateLogger(),
        });
        LaunchOutcome outcome = await Launcher.RunAsync(launch);
        if (view is not null) await view.DisposeAsync();
        string trace = Path.Combine(directory, ChromeTrace.FileName);
        if (options.Trace is not null && File.Exists(trace)) Console.Error.WriteLine(
            $"trace written to {trace}: open it at ui.perfetto.dev");
        if (outcome.ExitCode is 0 or CommandLine.Saved || outcome.IsInterrupted) return outcome.ExitCode;
        Report(outcome, directory, launch.Servers is not null);
        return outcome.ExitCode == CommandLine.BadUsage ? CommandLine.BadUsage : CommandLine.Failed;
    }

    private static void Report(LaunchOutcome outcome, string directory, bool hasServers)
    {
        if (outcome.FailedRank is not { } failed)
        {
            CommandLine.Report(outcome.Failure!);
            return;
        }

        // Rank 0's words have been passed on as they came. They may name the worker that said the same; with parameter
        // servers they name who died, and what to do.
        // The last line of a rank that a signal has killed is an earlier warning, not the reason.
        bool isKilled = outcome.ExitCode > 128;
        string? said = isKilled ? null : LastError(outcome.LastLines[failed]);
        string? passedOn = isKilled && failed == 0 ? null : LastError(outcome.LastLines[0]);
        if (passedOn is not null && (said is null ? hasServers : passedOn.Contains(said, StringComparison.Ordinal))) return;
        string reason = said is null ? "" : $": {said}";
        CommandLine.Report($"{outcome.Failure}{reason}; its output is in {Path.Combine(directory, $"rank-{failed}.log")}");
    }

    private static string? LastError(IReadOnlyList<string> lines) =>
        lines.LastOrDefault(static line => line.StartsWith(CommandLine.Prefix, StringComparison.Ordinal))?[CommandLine.Prefix.Length..];
}
