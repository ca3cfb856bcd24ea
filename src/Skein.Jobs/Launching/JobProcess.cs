using System.ComponentModel;
using System.Diagnostics;
using System.Runtime.InteropServices;
using Skein.Core.Runs;
using Skein.Hosting;
using Skein.Jobs.RemoteRuns;

namespace Skein.Jobs;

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
    private const int SignalExit = 128, Terminate = 15;

    // Beyond the job's own grace period, after which it exits by itself.
    private static readonly TimeSpan ExitTime = TimeSpan.FromSeconds(5);

    public static async Task<JobResult> RunAsync(
        JobRunner runner, JobSpec spec, IReadOnlyDictionary<string, string>? environment, JobOutput output,
        CancellationToken cancellationToken)
    {
        string directory = RunUrl.Of(spec.RunDirectory) ?? Path.GetFullPath(spec.RunDirectory ?? RunWriter.CreateDefaultDirectory("job"));
        if (!runner.UseConsole) output = JobOutput.None;
        string[] command = runner.TrainCommand();
        var start = new ProcessStartInfo(command[0], command[1..])
        {
            RedirectStandardOutput = output != JobOutput.All,
            RedirectStandardError = output == JobOutput.None,
        };
        foreach ((string name, string value) in environment ?? new Dictionary<string, string>()) start.Environment[name] = value;
        start.Environment[JobSpec.Variable] = (spec with { RunDirectory = spec.RunDirectory ?? directory }).ToJson();
        // Nobody would see the output of a job that outlived this process.
        string? mark = output == JobOutput.None && OperatingSystem.IsLinux() ? Guid.NewGuid().ToString("N") : null;
        if (mark is not null) start.Environment[Sweeper.Mark] = mark;
        await using Sweeper? sweeper = mark is null ? null : Sweeper.Start(mark);
        using Process process = Start(start);
        string? error = null;
        process.ErrorDataReceived += (_, line) =>
        {
            if (line.Data is null) return;
            error = Messages.LastIn([line.Data]) ?? error;
            JobHost.Log(runner.Logger, line.Data);
        };
        try
        {
            if (start.RedirectStandardOutput) process.BeginOutputReadLine();
            if (start.RedirectStandardError) process.BeginErrorReadLine();
            await ProgressFollower.FollowAsync(runner.Progress, directory, process.WaitForExitAsync(cancellationToken));
        }
        catch (OperationCanceledException) when (mark is not null && !process.HasExited)
        {
            _ = Kill(process.Id, Terminate);
            await Task.WhenAny(
                process.WaitForExitAsync(CancellationToken.None),
                Task.Delay(LaunchSettings.ReadGrace(spec) + ExitTime, CancellationToken.None));
            throw;
        }
        finally
        {
            if (!process.HasExited) process.Kill(entireProcessTree: true);
        }

        var result = new JobResult(process.ExitCode, directory);
        return process.ExitCode switch
        {
            ExitCodes.Done => result with { Summary = ReadSummary(directory, spec) },
            ExitCodes.Saved or ExitCodes.Interrupted => result,
            // The last message of a killed process is an earlier warning, not the cause.
            > SignalExit => result with { Failure = $"skein train was killed by signal {process.ExitCode - SignalExit}" },
            _ => result with { Failure = error ?? $"skein train exited with code {process.ExitCode}" },
        };
    }

    private static TrainSummary? ReadSummary(string directory, JobSpec spec)
    {
        using RunCopy? copy = RunUrl.Of(directory) is null ? null : RunCopy.OfRecords(directory, spec.S3Endpoint);
        return TrainSummary.Read(copy?.Path ?? directory);
    }

    private static Process Start(ProcessStartInfo start)
    {
        try
        {
            return Process.Start(start)!;
        }
        catch (Win32Exception error)
        {
            throw new InvalidOperationException(
                $"cannot start {start.FileName}: install the skein tool, or set {nameof(JobRunner)}.{nameof(JobRunner.Command)}", error);
        }
    }

    [DllImport("libc", EntryPoint = "kill")]
    private static extern int Kill(int process, int signal);
}
