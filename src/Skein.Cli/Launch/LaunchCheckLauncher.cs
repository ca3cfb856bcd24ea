using System.Collections.Concurrent;
using Skein.Core;
using Skein.Core.Platform;
using Skein.Hosting.Launching;
using Skein.Training;
using Skein.Training.CustomLoops.Check;
using Skein.Training.Strategies;

namespace Skein.Cli.Launch;

/// <summary>Starts the runs of <c>skein launch --check</c>. It shows each warning once, and other output only after a failure.</summary>
internal sealed class LaunchCheckLauncher : IDisposable
{
    // Enough for dotnet run to build the program. One that has not loaded Skein by then is probably training without it.
    private static readonly TimeSpan LoadTimeout = TimeSpan.FromMinutes(2);

    // Neither the options nor the user's shell may lead a run to real files.
    private static readonly string[] Cleared =
        ["SKEIN_RUN_DIR", "SKEIN_CHECKPOINT_DIR", "SKEIN_ELASTIC", LaunchedStrategy.PrecisionVariable];

    private static readonly string[] OfCheckpoint = ["could not be saved", "can be resumed"];

    private readonly LaunchOptions options;
    private readonly CancellationTokenSource interruption;
    private readonly StopSignals signals;

    // Each line that was shown, and whether it is a warning.
    private readonly ConcurrentDictionary<string, bool> shown = [];

    public LaunchCheckLauncher(LaunchOptions options, CancellationToken cancellationToken)
    {
        this.options = options;
        interruption = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        // Also between two runs, a signal must not end this process before it has deleted the traces.
        signals = new StopSignals(_ => interruption.Cancel(), hurry: static () => { });
    }

    /// <summary>The number of different warnings that the runs have printed.</summary>
    public int WarningCount => shown.Count(static line => line.Value);

    /// <summary>Runs the program until its probe ends it. Returns null unless it fails.</summary>
    /// <exception cref="OperationCanceledException">A signal has interrupted the check.</exception>
    public async Task<RunFailure?> StartAsync(CheckPlan plan, int ranks)
    {
        interruption.Token.ThrowIfCancellationRequested();
        bool resumes = plan is { CheckpointFolder: not null, SaveStep: null };
        string action = resumes ? "resuming" : "running";
        if (plan.IsControl) action += " again";
        Messages.Inform($"check: {action} on {Plural.Count(ranks, "rank")}");
        ConcurrentQueue<string> exceptions = [];
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(interruption.Token);
        Task<LaunchOutcome> run = Launcher.RunAsync(CreateOptions(plan, ranks) with { Show = Read }, stop.Token);
        string? stall = await WatchAsync(plan, run);
        if (stall is not null) await stop.CancelAsync();
        LaunchOutcome outcome = await run;

        if (stall is null && outcome.IsInterrupted) await interruption.CancelAsync();
        interruption.Token.ThrowIfCancellationRequested();
        if (stall is null && outcome.ExitCode == 0) return null;
        int rank = outcome.FailedRank ?? 0;
        foreach (string line in outcome.LastLines.GetValueOrDefault(rank) ?? []) Messages.Inform($"[{rank}] {line}");
        return stall is null ? Describe(outcome, exceptions.FirstOrDefault(), plan) : new RunFailure(stall, IsOfProgram: false);

        void Read(string prefixed)
        {
            string line = prefixed[(prefixed.IndexOf(' ', StringComparison.Ordinal) + 1)..];
            if (line.Split("Unhandled exception. ", 2) is [_, var exception]) exceptions.Enqueue(exception);
            // These lines, and a resumed run's notes, are about the check's own checkpoint.
            if (Array.Exists(OfCheckpoint, words => line.Contains(words, StringComparison.Ordinal))) return;
            bool isNote = !resumes && line.StartsWith("note: ", StringComparison.Ordinal);
            bool isWarning = line.StartsWith("warning: ", StringComparison.Ordinal)
                || line.StartsWith($"{Messages.Prefix}warning: ", StringComparison.Ordinal);
            if ((isNote || isWarning) && shown.TryAdd(line, isWarning)) Messages.Inform(line);
        }
    }

    public void Dispose()
    {
        signals.Dispose();
        interruption.Dispose();
    }

    private static RunFailure Describe(LaunchOutcome outcome, string? exception, CheckPlan plan)
    {
        const int Killed = 137;
        bool lacksMemory = outcome.ExitCode == Killed || FailureCauses.Classify(outcome) == FailureCause.Limit
            || ((string[])["OutOfMemory", "out of memory", "DefaultCPUAllocator"]).Any(
                words => exception?.Contains(words, StringComparison.Ordinal) == true);
        if (lacksMemory) return new RunFailure("a lack of memory, so check a smaller model or batch", IsOfProgram: false);
        // A program that has not even loaded Skein has failed to build or to start.
        return new RunFailure(exception?.TrimEnd('.') ?? $"exit code {outcome.ExitCode}", IsOfProgram: File.Exists(plan.ProgressFile));
    }

    /// <summary>Waits for the end of a run, and returns null; or describes how it has stalled.</summary>
    private async Task<string?> WatchAsync(CheckPlan plan, Task run)
    {
        DateTime start = DateTime.UtcNow;
        while (await Task.WhenAny(run, Task.Delay(TimeSpan.FromSeconds(1))) != run)
        {
            bool hasLoadedSkein = File.Exists(plan.ProgressFile);
            TimeSpan limit = hasLoadedSkein || options.Timeout < LoadTimeout ? options.Timeout : LoadTimeout;
            if (DateTime.UtcNow - (hasLoadedSkein ? File.GetLastWriteTimeUtc(plan.ProgressFile) : start) < limit) continue;
            return hasLoadedSkein
                ? $"{(int)limit.TotalSeconds} seconds without an iteration, so set SKEIN_TIMEOUT_SECONDS higher if the program needs longer"
                : $"{(int)limit.TotalSeconds} seconds without a {nameof(DistributedLoop)}, which the program must use";
        }

        return null;
    }

    private LaunchOptions CreateOptions(CheckPlan plan, int ranks)
    {
        var variables = new Dictionary<string, string>(options.Environment) { [CheckPlan.Variable] = plan.Format() };
        foreach (string name in Cleared) variables[name] = "";
        // The reference is a plain process.
        if (plan.CheckpointFolder is null) variables[LaunchedStrategy.Variable] = "";
        // A program may write its own results into the run directory.
        if (options.RunDirectory is not null) variables.Remove("SKEIN_RUN_DIR");
        return new LaunchOptions
        {
            Program = options.Program,
            Arguments = options.Arguments,
            ProcessesPerNode = ranks,
            Placement = ranks == options.ProcessesPerNode ? options.Placement : null,
            Ports = options.Ports,
            Secret = options.Secret,
            Timeout = options.Timeout,
            RunDirectory = options.RunDirectory is null ? null : Path.Combine(plan.Folder, "run"),
            Logger = options.Logger,
            Environment = variables,
        };
    }
}
