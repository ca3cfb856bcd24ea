using Microsoft.Extensions.Logging;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Data.Storage.Lake;
using Skein.Hosting.Launching;
using Skein.Jobs.Federated;
using Skein.Jobs.Launching;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Status;
using Skein.Jobs.Strategies.Functions;
using Skein.Jobs.Workers;
using Skein.Training.Telemetry;

namespace Skein.Jobs;

/// <summary>
/// Runs a <see cref="JobSpec"/> as <c>skein train</c> does. By default it leaves the console and the signals to the host. Immutable.
/// </summary>
public sealed record JobRunner
{
    private static readonly TimeSpan InterruptGrace = TimeSpan.FromSeconds(3);

    /// <summary>
    /// The program and leading arguments that start <c>skein</c>, for workers and parameter servers. Default: <c>skein</c> on the PATH. A
    /// local tool is <c>["dotnet", "skein"]</c>; append <c>"--workloads"</c> and an assembly for a custom workload.
    /// Unless it is set, the workers of <see cref="TableTraining"/> are processes of this program.
    /// </summary>
    public IReadOnlyList<string> Command { get => Host.Command; init => Host = Host with { Command = value }; }

    /// <summary>
    /// Receives the job's messages, those of launched workers included: notes as information, and problems as warnings. The event of a
    /// <see cref="Notice"/> has the fields <c>Code</c> and <c>Text</c>, and an id that is named after the code.
    /// </summary>
    /// <remarks>The number of a notice's event id is the same in every release.</remarks>
    public ILogger Logger { get => Host.Logger; init => Host = Host with { Logger = value }; }

    /// <summary>
    /// Receives every step of a job in this process. For workers in other processes, it receives the latest recorded step twice a second,
    /// and the last one. It is called on the job's threads, so it must return quickly.
    /// </summary>
    public IProgress<JobProgress>? Progress { get => Host.Progress; init => Host = Host with { Progress = value }; }

    /// <summary>Whether messages and rank 0's output go to the console, instead of to <see cref="Logger"/>. Default: false.</summary>
    public bool UseConsole { get => Host.UseConsole; init => Host = Host with { UseConsole = value }; }

    /// <summary>
    /// Whether Ctrl-C and SIGTERM save and stop the job, as cancelling it does, and SIGUSR1 saves it. Only a worker of Skein's launcher
    /// exits if the job outlasts its grace period. Default: false, except in a rank that a launcher has started, because launchers stop
    /// their ranks with signals.
    /// </summary>
    public bool HandleSignals { get => Host.HandleSignals; init => Host = Host with { HandleSignals = value }; }

    /// <summary>Whether to log every step, instead of one every two seconds.</summary>
    public bool Verbose { get => Host.Verbose; init => Host = Host with { Verbose = value }; }

    /// <summary>Whether a rank 0 in another process prints its summary as JSON, instead of as text.</summary>
    public bool Json { get => Host.Json; init => Host = Host with { Json = value }; }

    /// <summary>The complete command line of a worker, if it should differ from <see cref="Command"/> followed by <c>train</c>.</summary>
    internal IReadOnlyList<string>? WorkerCommand { get => Host.WorkerCommand; init => Host = Host with { WorkerCommand = value }; }

    /// <summary>Starts a live display of a run directory, or returns null if there is no terminal.</summary>
    internal Func<string, IJobView?> StartView { get => Host.StartView; init => Host = Host with { StartView = value }; }

    /// <summary>Installs LibTorch if it is missing. Called once the specification has been validated.</summary>
    internal Func<Task> InstallLibTorch { get => Host.InstallLibTorch; init => Host = Host with { InstallLibTorch = value }; }

    /// <summary>Prints the summary of a job whose rank 0 is this process.</summary>
    internal Action<TrainSummary> Finished { get; init; } = static _ => { };

    /// <summary>The settings that the layers below read.</summary>
    internal HostSettings Host { get; private init; } = new() { HandleSignals = LauncherEnvironment.HasRank() };

    /// <summary>Called with the run directory or URL of a job that a signal or a lost worker has stopped after it had begun.</summary>
    internal Action<string>? Stopped { get; init; }

    /// <summary>Whether <see cref="Command"/> has been set.</summary>
    internal bool HasCommand => !ReferenceEquals(Command, HostSettings.Tool);

    /// <summary>Further environment variables of launched workers.</summary>
    internal IReadOnlyDictionary<string, string> WorkerEnvironment
    {
        get => Host.WorkerEnvironment;
        init => Host = Host with { WorkerEnvironment = value };
    }

    /// <summary>Ties this process to the other ranks, if each is a program with its own copy of the rows.</summary>
    internal ProgramRanks? Ranks { get; init; }

    /// <summary>Describes the rows that this rank's program has passed, with a hash of their content; null for files.</summary>
    internal string? Rows { get; init; }

    /// <summary>Rewords a message that names the temporary file of a program's rows.</summary>
    internal Func<string, string> Explain { get => Host.Explain; init => Host = Host with { Explain = value }; }

    /// <summary>Whether bad data that launched workers have already reported is a result instead of an exception.</summary>
    internal bool ReturnsRefusals { get => Host.ReturnsRefusals; init => Host = Host with { ReturnsRefusals = value }; }

    /// <summary>
    /// Runs a job to its end. If a launcher started this process, it joins as one rank. Otherwise a job of one worker runs in this process,
    /// and any other is launched with <see cref="Command"/>, except that the data-parallel workers of a workload that only this process has
    /// registered are threads. LibTorch's random generator is global, so a model with dropout must be the process's only job; see
    /// <see cref="RunIsolatedAsync"/>. To get a table's model, and every failure as an exception, see <see cref="TableTraining"/>.
    /// </summary>
    /// <returns>
    /// The outcome. A failure in this process is thrown; one in a launched worker is returned. A cancelled job saves a checkpoint,
    /// and returns <see cref="ExitCodes.Saved"/>. It returns <see cref="ExitCodes.Interrupted"/> if it had nothing to save, or if it ran in
    /// this process without any checkpoint option. The same call then continues it.
    /// </returns>
    /// <exception cref="UsageException">The specification or its data is invalid. No file has changed.</exception>
    /// <remarks>
    /// A federated job also runs in this process. For a workload that only this program has registered, <c>Command</c> may name the program
    /// itself, to get processes instead of threads.
    /// </remarks>
    public Task<JobResult> RunAsync(JobSpec spec, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(spec);
        // Reading data and training would block the caller's thread.
        return Task.Run(() => JobBoundary.OfSpec.RunAsync(RunWithNoticesAsync), CancellationToken.None);

        async Task<JobResult> RunWithNoticesAsync(Func<string, string> reword)
        {
            NoticeLog.Begin();
            using MemoryKillReporter? reporter = UseConsole ? MemoryKillReporter.Start() : null;
            JobLog? log = JobHost.Enter(Host);
            JobResult result;
            try
            {
                result = await ResolveAndRunAsync(spec, cancellationToken);
            }
            catch (Exception error) when (error is not (UsageException or OperationCanceledException))
            {
                log?.Write("the job has failed");
                throw;
            }

            log?.WriteRemaining(result.Summary?.Notices);
            log?.Write(result.DescribeEnd());
            if (NoticeLog.All is [_, ..] notices) result = result with { Notices = notices };
            return result.Reword(reword);
        }
    }

    /// <summary>
    /// Runs a job in a new <c>skein train</c> process, so that several can run at once, as the trials of a search do. Nothing is printed.
    /// </summary>
    /// <param name="spec">The job. Without a <see cref="JobSpec.RunDirectory"/>, a new one in the user's cache is used.</param>
    /// <param name="environment">Additional environment variables, such as <c>OMP_NUM_THREADS</c>.</param>
    /// <param name="cancellationToken">Ends the job as SIGTERM does: it has its grace period to save a checkpoint.</param>
    /// <remarks>On Linux, the job's processes are killed if this process dies.</remarks>
    /// <exception cref="OperationCanceledException">The token was cancelled.</exception>
    public Task<JobResult> RunIsolatedAsync(
        JobSpec spec, IReadOnlyDictionary<string, string>? environment = null, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(spec);
        return JobBoundary.OfSpec.RunAsync(async reword =>
        {
            JobResult result = await JobProcess.RunAsync(Host, spec, environment, JobOutput.None, cancellationToken);
            return result.Reword(reword);
        });
    }

    /// <summary>Returns the context of one job in this process.</summary>
    internal JobContext CreateContext() => new()
    {
        Host = Host,
        ProgramRows = Rows,
        Finished = Finished,
        Stopped = Stopped,
        ShareResult = Ranks is null ? null : Ranks.ShareResult,
    };

    private async Task<JobResult> ResolveAndRunAsync(JobSpec spec, CancellationToken cancellationToken)
    {
        LakeTables.BeginJob();
        PinnedFiles.BeginJob();
        // A rank must still join its peers, which would otherwise wait for it.
        if (cancellationToken.IsCancellationRequested && !LauncherEnvironment.HasRank()) return new(ExitCodes.Interrupted, null);
        if (StrategyTable.IsFederated(spec.Strategy)) return await FederatedTraining.RunAsync(spec, Host, cancellationToken);
        WorkerPlacement? placement = AutoWorkers.AreAskedBy(spec) ? AutoWorkers.Place(spec) : null;
        if (placement is not null) spec = spec with { Workers = placement.Workers, AutoWorkers = false };
        ValidatedJob options = JobResolver.ValidateToRun(spec) with { Context = CreateContext() with { Placement = placement } };
        RunExtension.Check(options);
        if (placement is not null) Messages.Inform($"  {"workers",-11} {placement.Workers}, {placement.Description}");
        if (UseConsole) options.Context.Phases.IncludeProcessStart();
        StrategyTable.ReportUnused(spec, options.StrategyKind);
        if (LaunchSettings.SpeaksForJob)
        {
            DataChoice.NoteIdleOptions(spec, options.Task);
            PretrainedChoice.NoteUnusedFolder(options.Spec);
        }

        options = await OptionalGroup.DecideAsync(options);
        if (!WorkerData.IsReadTogether(options)) options = WorkerData.Prepare(options);
        if (options.RunUrl is not { } url) return await StartAsync(options, cancellationToken);

        JobResult? result = null;
        // A launcher with the same run directory uploads for all of its workers.
        await (url == RunUrl.OfLauncher ? RunIn(RunFiles.LauncherDirectory!) : StagedRun.OfProcess(url, spec.S3Endpoint).RunAsync(RunIn));
        return result! with { RunDirectory = url };

        async Task<int> RunIn(string staging) =>
            (result = await StartAsync(options with { RunDirectory = staging }, cancellationToken)).ExitCode;
    }

    private static async Task<JobResult> WorkAsRankAsync(ValidatedJob options, CancellationToken cancellationToken)
    {
        NewFolders? folders = null;
        // The ranks of an elastic job outlive one that fails.
        if ((options.RunDirectory ?? RunFiles.LauncherDirectory) is { } run && !RunDirectoryLock.IsKeptByLauncher(run)
            && LauncherEnvironment.Read().Elastic is null && options.Strategy.Traits.HasGroup)
        {
            folders = new(Path.Combine(run, RunFiles.CheckpointFolder), (options.Checkpoints.Storage as FolderStorage)?.Name);
        }

        try
        {
            return await WorkAndRecordAsync(options, cancellationToken);
        }
        catch
        {
            // Every rank tries, and the last one to leave a refused job finds the folders empty.
            folders?.TryPrune();
            throw;
        }
    }

    private static async Task<JobResult> StartAsync(ValidatedJob options, CancellationToken cancellationToken)
    {
        if (LauncherEnvironment.HasRank()) return await WorkAsRankAsync(options, cancellationToken);
        CheckpointSettings.CheckUnused(options);
        // Faults, traces and hang detection all need a launcher process.
        bool isWatched = options.Faults is not null || options.Trace is not null || options.Hangs is not null;
        // So does pinning, unless only this process has the workload.
        bool isPinned = options is { Context.Placement.Cores: not null, HasCustomWorkload: false };
        if (isWatched || isPinned || options.Elastic is not null) return await JobLaunch.RunAsync(options, cancellationToken);
        if (options.Strategy.IsLaunched(options.WorldSize))
        {
            options = options with { UsesThreads = ThreadWorkers.AreNeededBy(options) };
            if (!options.UsesThreads) return await JobLaunch.RunAsync(options, cancellationToken);
        }

        // A worker that joins a running parameter-server job does not own the run directory.
        if (options.Strategy.Traits.HasServers) return await WorkAndRecordAsync(options, cancellationToken);
        string? directory = options.RunDirectory ?? RunFiles.LauncherDirectory;
        int ranks = options.UsesThreads ? options.WorldSize : 1;
        using var rollback = StartRollback.For(options, directory, options.Strategy.Traits.HasGroup ? ranks : 0);
        try
        {
            return await WorkAndRecordAsync(options with { RunDirectory = rollback.RunDirectory }, cancellationToken);
        }
        finally
        {
            // No effect once training has begun.
            rollback.TryRestore();
        }
    }

    private static long? SavedStep(OperationCanceledException error) => error switch
    {
        TrainingCanceledException training => training.SavedStep,
        StateSavedException saved => saved.Step,
        RoundCanceledException round => round.SavedStep,
        _ => null,
    };

    private static async Task<JobResult> WorkAndRecordAsync(ValidatedJob options, CancellationToken cancellationToken)
    {
        bool isLaunched = WorkerReport.LauncherFile is not null;
        // A step that waits for a peer does not see the cancellation, so a process of Skein exits after a grace period.
        bool mayExit = HostProcess.IsSkeins || isLaunched;
        using var interruption = Interruption.ForJob(InterruptGrace, options.Checkpoints.Grace, mayExit, cancellationToken);
        string? run = CheckpointSettings.RunOf(options.RunDirectory);
        using var gauges = RunGauges.Enter(run is null ? options.Task.Name : RunUrl.Show(Path.GetFullPath(run)));
        JobResult result = await WorkerOutcome.RecordAsync(options, () => WorkAsync(options, interruption));
        // Skein's launcher tells by the code that its rank has saved, and knows the signal itself.
        if (result.ExitCode != ExitCodes.Saved || isLaunched) return result;
        return result with { ExitCode = interruption.SavedExitCode };
    }

    private static async Task<JobResult> WorkAsync(ValidatedJob options, Interruption interruption)
    {
        string? directory = options.RunDirectory is { } run ? Path.GetFullPath(run) : null;
        try
        {
            TrainSummary? summary = await TrainWorker.RunAsync(options, interruption);
            return new JobResult(ExitCodes.Done, summary?.RunDirectory ?? directory) { Summary = summary };
        }
        catch (UnsharedStorageException error)
        {
            throw new UsageException(error.Message);
        }
        catch (InvalidDataException error) when (options.Checkpoints.IsResumeImplied && RefusedResume.IsCauseOf(error))
        {
            // Like any other job that meets an earlier run's checkpoints without --resume.
            throw new UsageException(error.Message);
        }
        catch (DivergenceException)
        {
            WorkerEvents.Report(FailureCause.Divergence);
            throw;
        }
        catch (OperationCanceledException error) when (SavedStep(error) is { } step)
        {
            options.Context.Status.Step = step;
            string when = step > 0 || error is not StateSavedException ? $"after step {step}" : "before the final fit";
            string purpose = RepeatedCall.IsOfProgram ? "" : " for --resume";
            Messages.Report($"training was stopped {when}, and a checkpoint was saved{purpose}");
            return new JobResult(ExitCodes.Saved, directory);
        }
        catch (Exception error) when (interruption.Token.IsCancellationRequested && error is SkeinException or OperationCanceledException)
        {
            // The peers were interrupted too, so losing them is expected.
            return new JobResult(interruption.ExitCode, directory);
        }
        catch (OperationCanceledException) when (LauncherEnvironment.HasRank())
        {
            // Another rank was signalled. It must exit first, so that the launcher names it rather than this one.
            await Task.Delay(InterruptGrace, CancellationToken.None);
            return new JobResult(ExitCodes.Interrupted, directory);
        }
    }
}
