using System.ComponentModel;
using System.Diagnostics;
using System.Text;
using Skein.Core;
using Skein.Core.Memory;
using Skein.Core.Platform;
using Skein.Hosting.Launching;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Workers;

namespace Skein.Jobs.Launching;

/// <summary>Selects which output of a job's process reaches this process's console.</summary>
internal enum JobOutput
{
    None,
    Progress,
    All,
}

/// <summary>Runs a job as a child <c>skein train</c> process.</summary>
internal static class JobProcess
{
    private const int SignalExit = SystemProcesses.SignalExit;

    // Beyond the job's own grace period, after which it exits by itself.
    private static readonly TimeSpan ExitTime = TimeSpan.FromSeconds(5);

    public static async Task<JobResult> RunAsync(
        HostSettings host, JobSpec spec, IReadOnlyDictionary<string, string>? environment, JobOutput output,
        CancellationToken cancellationToken)
    {
        string directory = RunUrl.Of(spec.RunDirectory) ?? Path.GetFullPath(spec.RunDirectory ?? RunWriter.CreateDefaultDirectory("job"));
        if (!host.UseConsole) output = JobOutput.None;
        string[] command = host.TrainCommand();
        var start = new ProcessStartInfo(command[0], command[1..])
        {
            RedirectStandardOutput = output != JobOutput.All,
            RedirectStandardError = output == JobOutput.None,
            StandardErrorEncoding = output == JobOutput.None ? Encoding.UTF8 : null,
        };
        foreach ((string name, string value) in environment ?? new Dictionary<string, string>()) start.Environment[name] = value;
        start.Environment[JobSpec.Variable] = (spec with { RunDirectory = spec.RunDirectory ?? directory }).ToJson();
        if (start.RedirectStandardError) start.Environment[NoticeTag.Variable] = start.Environment[OutputLine.Variable] = "1";
        string eventsFile = start.Environment[WorkerEvents.Variable] = WorkerEvents.CreatePath();
        // Nobody would see the output of a job that outlived this process.
        string? mark = output == JobOutput.None ? Guid.NewGuid().ToString("N") : null;
        if (mark is not null) start.Environment[Sweeper.Mark] = mark;
        await using Sweeper? sweeper = mark is null ? null : Sweeper.Start(mark);
        using var memoryKills = new MemoryKills(SystemCounters.Current.FindMemoryKillCounter());
        using ProcessTree? tree = mark is null ? null : Start(start, SystemProcesses.Current.Start);
        using Process process = tree?.Process ?? Start(start, Process.Start)!;
        var log = new JobLog(host.Logger, host.Explain);
        var printed = new ReportedFailure();
        process.ErrorDataReceived += (_, line) =>
        {
            if (line.Data is not { } text) return;
            printed.Add(text);
            log.Write(text);
        };
        WorkerEvents events;
        try
        {
            if (start.RedirectStandardOutput) process.BeginOutputReadLine();
            if (start.RedirectStandardError) process.BeginErrorReadLine();
            await ProgressFollower.FollowAsync(host, directory, process.WaitForExitAsync(cancellationToken));
        }
        catch (OperationCanceledException) when (mark is not null && !process.HasExited)
        {
            SystemProcesses.Current.Send(process.Id, ProcessSignal.Terminate);
            await Task.WhenAny(
                process.WaitForExitAsync(CancellationToken.None),
                Task.Delay(LaunchSettings.ReadGrace(spec) + ExitTime, CancellationToken.None));
            throw;
        }
        finally
        {
            if (!process.HasExited) process.Kill(entireProcessTree: true);
            events = WorkerEvents.Read(eventsFile);
            WorkerEvents.Delete(eventsFile);
        }

        int exitCode = SystemProcesses.Current.ExitCodeOf(process);
        // A process whose disk is full cannot write its events.
        var result = new JobResult(exitCode, directory) { Cause = events.Cause ?? printed.Cause };
        string error = events.FindText(WorkerEventKind.Error) ?? printed.Message ?? $"skein train exited with code {exitCode}";
        TrainSummary? summary = exitCode == ExitCodes.Done ? ReadSummary(directory, spec) : null;
        if (start.RedirectStandardError) log.WriteRemaining(summary?.Notices);
        return exitCode switch
        {
            ExitCodes.Done => result with { Summary = summary },
            ExitCodes.Saved or ExitCodes.Interrupted => result,
            _ when memoryKills.Explains(exitCode) =>
                result with { Failure = $"skein train was killed because it {HostMemory.Shortage}", Cause = FailureCause.Limit },
            // The last message of a killed process is an earlier warning, not the cause.
            > SignalExit => result with { Failure = $"skein train was killed by signal {exitCode - SignalExit}" },
            _ => result with { Failure = ThreadWorkers.Explain(error, events, host, spec) },
        };
    }

    private static TrainSummary? ReadSummary(string directory, JobSpec spec)
    {
        using RunCopy? copy = RunUrl.Of(directory) is null ? null : RunCopy.OfRecords(directory, spec.S3Endpoint);
        return TrainSummary.Read(copy?.Path ?? directory);
    }

    private static T Start<T>(ProcessStartInfo info, Func<ProcessStartInfo, T> start)
    {
        string program = info.FileName;
        try
        {
            info.FileName = ProgramPath.Find(program);
            return start(info);
        }
        catch (Exception error) when (error is LaunchException or Win32Exception)
        {
            throw new InvalidOperationException(
                $"cannot start {program}: install the skein tool, or set {nameof(JobRunner)}.{nameof(JobRunner.Command)}", error);
        }
    }
}
