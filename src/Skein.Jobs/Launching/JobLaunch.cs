using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Hosting.Launching;
using Skein.Jobs.Workers;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Launching;

/// <summary>Launches a job's workers on this machine, and reports how they ended.</summary>
internal static class JobLaunch
{
    public static async Task<JobResult> RunAsync(ValidatedJob options, CancellationToken cancellationToken)
    {
        // No other machine adds workers to this job, so it would wait for its minimum without end.
        _ = LaunchSettings.ReadElastic(options.Spec, started: options.WorldSize);
        HostSettings host = options.Context.Host;
        // Downloads happen here because only rank 0's progress would be shown.
        await host.InstallLibTorch();
        using (var interruption = new Interruption(cancellationToken: cancellationToken))
        {
            if (options.Network is { } network) await ExternalFiles.FetchAsync(network, interruption.Token);
        }

        CheckModel(options);
        using StartRollback rollback = StartRollback.For(options, options.RunDirectory, options.WorldSize);
        string directory = rollback.RunDirectory;
        await using IJobView? view = host.StartView(directory);
        IReadOnlyList<string> command = host.WorkerCommand ?? host.TrainCommand();
        using var notices = new LauncherNotices();
        LaunchOptions launch = options.Strategy.Launch(host.Command, new LaunchOptions
        {
            Program = command[0],
            Arguments = [.. command.Skip(1)],
            // Not a file: it could change before a failed worker is restarted.
            Environment = new Dictionary<string, string>(host.WorkerEnvironment)
            {
                [JobSpec.Variable] = options.Spec.ToJson(),
                [JobResolver.DataVersionVariable] = $"{(options as PreparedJob)?.Data.Options.DataVersion ?? JobResolver.GivenDataVersion}",
                [RepeatedCall.Variable] = RepeatedCall.IsOfProgram ? "1" : "",
                [RunUrl.Variable] = options.RunUrl ?? "",
                [LauncherNotices.Variable] = notices.FilePath,
                [NoticeTag.Variable] = HostProcess.TagsNotices ? "1" : "",
                [OutputLine.Variable] = OutputLine.IsTagged || view is not null ? "1" : "",
            },
            ProcessesPerNode = options.WorldSize,
            Placement = options.Context.Placement,
            RunDirectory = directory,
            Resumes = options.Checkpoints.Continues(options.RunDirectory),
            Output = LaunchOutput.RankZero,
            Grace = options.Checkpoints.Grace,
            Faults = options.Faults,
            Trace = options.Trace,
            Hangs = options.Hangs,
            Elastic = options.Elastic,
            Restarts = options.Elastic is null ? 0 : LaunchSettings.DefaultRestarts,
            Show = view is null && host.UseConsole ? null : Show,
            LossSurvived = ShowLoss,
            Logger = LauncherEnvironment.CreateLogger(),
        });
        Task<LaunchOutcome> launched = rollback.LaunchAsync(launch, cancellationToken);
        await ProgressFollower.FollowAsync(host, directory, launched);
        LaunchOutcome outcome = await launched;
        if (view is not null) await view.DisposeAsync();
        string trace = Path.Combine(directory, RunFiles.Trace);
        if (options.Trace is not null && File.Exists(trace))
        {
            Messages.Inform($"trace written to {RunUrl.Show(trace)}: open it at ui.perfetto.dev");
        }

        var result = new JobResult(outcome.ExitCode, Path.GetFullPath(directory));
        // Workers that are stopped while they score or save may still finish, and then leave no checkpoint to resume.
        bool isDone = outcome.ExitCode == ExitCodes.Done || outcome is { IsStopped: true, HasStoredModel: true };
        if (isDone) return result with { ExitCode = ExitCodes.Done, Summary = TrainSummary.Read(directory) };
        if (outcome is { IsStopped: true, ResumableRun: { } stopped }) options.Context.Stopped?.Invoke(stopped);
        if (outcome.IsStopped) return result;
        bool isRefused = rollback.RestoreIfRefused(outcome);
        ShowWhatSurvivorsSaved(outcome);
        string failure = ReportFailure(outcome, isRefused ? null : directory, launch.Servers is not null);
        FailureCause cause = FailureCauses.Classify(outcome);
        // Any other failure, or an injected fault, would recur under the same command.
        bool hasLostWorker = cause == FailureCause.Unclear && options.Faults is null;
        if (hasLostWorker && !isRefused && outcome.ResumableRun is { } failed) options.Context.Stopped?.Invoke(failed);
        // The process that started this one cannot see the workers' events.
        WorkerEvents.Report(WorkerEventKind.Error, failure);
        WorkerEvents.Report(cause);
        // Callers catch bad data, whichever process has read it.
        if (isRefused && outcome.ExitCode == ExitCodes.BadUsage && options is not PreparedJob && !host.ReturnsRefusals)
        {
            throw new UsageException(failure) { Cause = cause };
        }

        return result with
        {
            ExitCode = outcome.ExitCode == ExitCodes.BadUsage ? ExitCodes.BadUsage : ExitCodes.Failed,
            Failure = ThreadWorkers.Explain(failure, outcome.FailureEvents, host, options.Spec),
        };

        // Every loss is shown, even if its text repeats.
        void ShowLoss(string message)
        {
            var notice = new Notice(NoticeCode.WorkerLost, RunUrl.Show(message));
            NoticeLog.Record(notice);
            if (view is null) HostProcess.WriteNotice(notice);
            else view.Write(notice.ToString());
        }

        void Show(string line)
        {
            if (view is null) Messages.Inform(line);
            else if (Messages.Read(line) is { Kind: not LineKind.Progress } shown) view.Write(shown.ToString());
        }
    }

    // Otherwise the workers check it before they train: the model depends on data that only they read, or only they have LibTorch.
    private static void CheckModel(ValidatedJob options)
    {
        if (options is not PreparedJob { Strategy.InspectsModel: true, HasCustomWorkload: false } job) return;
        if (NativeLibTorch.Status.Problem is not null) return;
        NativeLibTorch.Load();
        using IDisposable generator = HostGenerator.Preserve();
        job.Strategy.CheckModel(job);
    }

    // Only rank 0's output has been shown, and it may be the rank that was lost.
    private static void ShowWhatSurvivorsSaved(LaunchOutcome outcome)
    {
        foreach ((int rank, WorkerEvents events) in outcome.Events.OrderBy(static reported => reported.Key))
        {
            if (events.FindText(WorkerEventKind.LastSave) is not { } warning) continue;
            if (rank > 0) Messages.Warn(NoticeCode.Checkpoint, warning);
            return;
        }
    }

    private static string ReportFailure(LaunchOutcome outcome, string? logs, bool hasServers)
    {
        string message = outcome.Failure!;
        if (outcome.FailedRank is { } failed)
        {
            // The last error of a rank that a signal killed is an earlier warning, not the cause.
            bool isKilled = outcome.ExitCode > 128;
            string? cause = isKilled ? null : outcome.FailureEvents.FindText(WorkerEventKind.Error);
            // Rank 0's error has been printed already. It may quote the failed rank's, or name a failed parameter server.
            string? printed = isKilled && failed == 0 ? null : outcome.Events[0].FindText(WorkerEventKind.Error);
            if (printed is not null && (cause is null ? hasServers : printed.Contains(cause, StringComparison.Ordinal))) return printed;
            if (cause is not null) message += $": {cause}";
            if (logs is not null) message += $"; its output is in {Path.Combine(logs, RunFiles.RankLog(failed))}";
        }

        Messages.Report(message, FailureCauses.Classify(outcome));
        return message;
    }
}
